// A rate limiter: rate-limiter-flexible, in three web servers, one at each node. Each user may send 5 requests a minute and tries 9.
const Redis = require('ioredis')
const { RateLimiterRedis } = require('rate-limiter-flexible')

async function main (addresses) {
  const limiters = addresses.map(address => {
    const storeClient = new Redis(`redis://${address}`)
    storeClient.on('error', () => {}) // a connection that breaks is opened again
    return new RateLimiterRedis({ storeClient, keyPrefix: 'requests', points: 5, duration: 60 })
  })
  let users = 0
  let allowed = 0
  let gap = 0
  let last = Date.now()
  const visit = async user => {
    const tries = await Promise.allSettled([...limiters, ...limiters, ...limiters].map(limiter => limiter.consume(user)))
    const failed = tries.find(result => result.reason instanceof Error)
    if (failed) throw failed.reason
    const passed = tries.filter(result => result.status === 'fulfilled').length
    if (passed > 5) throw new Error(`${user} sent ${passed} requests`)
    allowed += passed
    gap = Math.max(gap, Date.now() - last)
    last = Date.now()
  }
  const end = Date.now() + 12000
  const client = async () => { while (Date.now() < end) await visit(`user${users++}`) }
  await Promise.all([client(), client(), client()])
  console.log(`users ${users}, requests allowed ${allowed} of ${users * 5}, over the limit 0, longest gap ${(gap / 1000).toFixed(1)} s`)
  process.exit()
}

main(process.argv.slice(2)).catch(error => { console.error(error); process.exit(1) })
