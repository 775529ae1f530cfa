// A chat: Socket.IO with its Redis adapter. Three servers, one at each node; what one server says reaches the clients of all.
const { createServer } = require('http')
const Redis = require('ioredis')
const { createAdapter } = require('@socket.io/redis-adapter')
const { Server } = require('socket.io')
const { io } = require('socket.io-client')

const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

async function start (address) {
  const chat = { heard: [], wasAway: false }
  const connections = [new Redis(`redis://${address}`), new Redis(`redis://${address}`)]
  for (const connection of connections) {
    connection.on('error', () => {}) // a connection that breaks is opened again
    connection.on('close', () => { chat.wasAway = true })
  }
  const http = createServer()
  chat.server = new Server(http, { adapter: createAdapter(...connections) })
  await new Promise(resolve => http.listen(0, '127.0.0.1', resolve))
  const client = io(`http://127.0.0.1:${http.address().port}`)
  client.on('say', (from, number) => chat.heard.push(`${from} ${number}`))
  await new Promise(resolve => client.on('connect', resolve))
  return chat
}

// The numbers below `count` that are not in the set, as stretches [first, last].
function stretches (count, isThere) {
  const found = []
  for (let number = 0; number < count; number++) {
    if (isThere(number)) continue
    if (number > 0 && found.at(-1)?.[1] === number - 1) found.at(-1)[1] = number
    else found.push([number, number])
  }
  return found
}

async function main (addresses) {
  const chats = await Promise.all(addresses.map(start))
  await sleep(500)
  let count = 0
  for (const end = Date.now() + 12000; Date.now() < end; count++) {
    chats.forEach((chat, from) => chat.server.emit('say', from, count))
    await sleep(10)
  }
  await sleep(1000)

  // Pub/Sub keeps no messages: while a server has lost its node, it misses what is said. That is one stretch; nothing else may be missed.
  let missed = 0
  for (const [to, chat] of chats.entries()) {
    const heard = new Set(chat.heard)
    if (heard.size < chat.heard.length) throw new Error(`client ${to} heard ${chat.heard.length - heard.size} messages twice`)
    for (const [from, other] of chats.entries()) {
      const gaps = stretches(count, number => heard.has(`${from} ${number}`))
      if (gaps.length > (chat.wasAway || other.wasAway ? 1 : 0)) throw new Error(`client ${to} missed ${JSON.stringify(gaps)} from server ${from}`)
      for (const [first, last] of gaps) missed += last - first + 1
    }
  }
  const away = chats.filter(chat => chat.wasAway).length
  console.log(`deliveries ${count * 9}, missed ${missed} while ${away} of 3 servers had lost its node, otherwise 0`)
  process.exit()
}

main(process.argv.slice(2)).catch(error => { console.error(error); process.exit(1) })
