// etcd3 across a leader failure. ../../process/etcd/clients.rs describes the arguments and the protocol.
const { deepEqual, rejects } = require('node:assert/strict');
const { on, once } = require('node:events');
const { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError } = require('etcd3');

const hosts = process.argv.slice(2);

async function killLeader() {
  console.log('kill the leader');
  await once(process.stdin, 'data');
}

// Returns a function that waits for the next events.
function eventsOf(watcher) {
  const messages = on(watcher, 'data');
  return async count => {
    const events = [];
    while (events.length < count) events.push(...(await messages.next()).value[0].events);
    return events.map(({ type, kv }) => `${type} ${kv.key} ${kv.value}`.trim());
  };
}

async function main() {
  // The first client chooses a host for each call, and retries when it gets the dead one.
  const client = new Etcd3({ hosts });
  const other = new Etcd3({ hosts: hosts[1] });
  const watchers = [
    await client.watch().prefix('k/').create(),
    await client.watch().key('k/b').only('delete').create(),
  ];
  const [all, deletes] = watchers.map(eventsOf);
  const swap = () => client.if('k/a', 'Value', '==', '1').then(client.put('k/a').value('2')).commit();

  const first = (await client.put('k/a').value('1')).header.revision;
  deepEqual((await swap()).succeeded, true);
  const lease = other.lease(600);
  await lease.put('k/b').value('3');
  deepEqual(await client.getAll().prefix('k/').strings(), { 'k/a': '2', 'k/b': '3' });
  deepEqual(await all(3), ['Put k/a 1', 'Put k/a 2', 'Put k/b 3']);
  const lock = await client.lock('mutex').ttl(600).acquire();
  const winner = await client.election('primary', 600).campaign('one').wait();
  const successor = other.election('primary', 600).campaign('two').wait();

  await killLeader();

  deepEqual((await swap()).succeeded, false);
  deepEqual(await client.get('k/a').revision(first).string(), '1');
  const increment = async tx => tx.put('count').value((await tx.get('count').number()) + 1);
  await Promise.all([client, other].map(each => each.stm().transact(increment)));
  deepEqual(await client.get('count').number(), 2);

  await rejects(other.lock('mutex').acquire(), EtcdLockFailedError);
  await lock.release();
  deepEqual(await other.lock('mutex').do(() => 'locked'), 'locked');
  deepEqual(await client.election('primary').leader(), 'one');
  await winner.resign();
  await (await successor).proclaim('three');
  deepEqual(await client.election('primary').leader(), 'three');

  deepEqual((await lease.keepaliveOnce()).TTL, '600');
  await lease.revoke();
  await rejects(client.put('k/c').lease(lease.grant()).exec(), EtcdLeaseInvalidError);
  deepEqual((await client.delete().prefix('k/')).deleted, '1');
  deepEqual(await all(2), ['Delete k/b', 'Delete k/a']);
  deepEqual(await deletes(1), ['Delete k/b']);
  await Promise.all(watchers.map(watcher => watcher.cancel()));
}

// Node.js also exits when nothing can resolve a promise any more.
process.exitCode = 1;
main().then(() => process.exit(0));
