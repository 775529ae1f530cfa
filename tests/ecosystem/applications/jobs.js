// A job queue: BullMQ. One worker at each node. The queue finds the leader through any node, as through a Redis Sentinel.
const { Queue, Worker } = require('bullmq')

const DURATION = Number(process.env.DURATION ?? 12) // seconds in which jobs are added
const PACE = Number(process.env.PACE ?? Infinity) // jobs a second, at most

async function main (addresses) {
  const nodes = addresses.map(address => ({ host: address.split(':')[0], port: Number(address.split(':')[1]) }))
  const queue = new Queue('mail', { connection: { sentinels: nodes, name: 'mymaster' } })
  const done = new Map() // how often each job was done
  let last = Date.now()
  let gap = 0
  const work = async job => {
    done.set(job.data.number, (done.get(job.data.number) ?? 0) + 1)
    gap = Math.max(gap, Date.now() - last)
    last = Date.now()
  }
  // A job whose worker lost it is given to another worker after `lockDuration`; the default is 30 seconds.
  const workers = nodes.map(connection =>
    new Worker('mail', work, { connection, concurrency: 5, lockDuration: 5000, stalledInterval: 2000 }))
  for (const part of [queue, ...workers]) part.on('error', () => {}) // connections that break are opened again

  const added = []
  const begin = Date.now()
  const end = begin + DURATION * 1000
  for (let number = 0; Date.now() < end; number++) {
    await queue.add('send', { number })
    added.push(number)
    const early = begin + added.length * 1000 / PACE - Date.now()
    if (early > 0) await new Promise(resolve => setTimeout(resolve, early))
  }
  while (added.some(number => !done.has(number)) && Date.now() < end + 40000) await new Promise(resolve => setTimeout(resolve, 100))

  const lost = added.filter(number => !done.has(number))
  if (lost.length > 0) throw new Error(`${lost.length} of ${added.length} jobs were lost: ${lost}`)
  const twice = [...done.values()].filter(times => times > 1).length
  console.log(`jobs ${added.length}, done twice ${twice}, longest gap ${(gap / 1000).toFixed(1)} s`)
  process.exit()
}

main(process.argv.slice(2)).catch(error => { console.error(error); process.exit(1) })
