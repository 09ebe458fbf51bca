"""etcdctl across a leader failure. It gets all endpoints, and avoids the dead one by itself."""
import json
import os
import subprocess
from subprocess import PIPE

from common import TIMEOUT_S, URLS, equal, kill_leader, wait_for


def start(arguments, urls=URLS, **pipes):
    flags = [f"--endpoints={','.join(urls)}", f"--dial-timeout={TIMEOUT_S}s", f"--command-timeout={TIMEOUT_S}s"]
    environment = {**os.environ, "ETCDCTL_API": "3"}
    return subprocess.Popen(["etcdctl", *flags, *arguments.split()], env=environment, text=True, stdout=PIPE, **pipes)


def run(arguments, urls=URLS, stdin="", error=""):
    """Returns the output, with single spaces. The command must succeed, or fail with `error`."""
    process = start(arguments, urls, stdin=PIPE, stderr=PIPE)
    stdout, stderr = process.communicate(stdin)
    assert bool(process.returncode) == bool(error) and error in stderr, stdout + stderr
    return " ".join(stdout.split())


def read(process, lines):
    return " ".join(process.stdout.readline().strip() for _ in range(lines)).strip()


def stop(process):
    process.terminate()
    process.wait()


def queue_up(holder_arguments, waiter_arguments, prefix):
    """Starts a process that gets a lock or wins an election, and one that waits for it."""
    holder = start(holder_arguments)
    assert read(holder, 1).startswith(prefix)
    waiter = start(waiter_arguments, URLS[1:])
    wait_for(lambda: len(run(f"get --prefix --keys-only {prefix}").split()) == 2)
    return holder, waiter


run("endpoint health --cluster")
members = json.loads(run("member list -w json"))["members"]
ids = {member["clientURLs"][0]: member["ID"] for member in members}
equal(sorted(ids), sorted(URLS))
equal(run("alarm list"), "")

first = json.loads(run("put k/a 1 -w json"))["header"]["revision"]
watch = start(f"watch --prefix k/ --rev={first}")
equal(run("put k/a 2 --prev-kv"), "OK k/a 1")
SWAP = 'value("k/a") = "2"\n\nput k/a 3\nput k/b 4\n\nget k/a\n\n'
equal(run("txn", stdin=SWAP), "SUCCESS OK OK")
equal(run("get --prefix k/ --sort-by=VALUE --order=DESCEND --limit=1"), "k/b 4")
lease = run("lease grant 600").split()[1]
run(f"put k/leased 5 --lease={lease}")
equal(read(watch, 15), "PUT k/a 1 PUT k/a 2 PUT k/a 3 PUT k/b 4 PUT k/leased 5")
holder, waiter = queue_up("lock --ttl=600 mutex", "lock --ttl=600 mutex echo locked", "mutex/")
winner, candidate = queue_up("elect primary one", "elect primary two", "primary/")

kill_leader()

equal(run("txn", stdin=SWAP), "FAILURE k/a 3")
equal(run(f"get k/a --rev={first}"), "k/a 1")
assert lease in run("lease list")
assert "TTL(600)" in run(f"lease keep-alive --once {lease}")
assert "keys([k/leased])" in run(f"lease timetolive --keys {lease}")
run(f"lease revoke {lease}")
run(f"lease revoke {lease}", error="requested lease not found")
equal(read(watch, 3), "DELETE k/leased")
stop(watch)

equal(waiter.poll(), None)
stop(holder)
equal((read(waiter, 1), waiter.wait()), ("locked", 0))
stop(winner)
assert read(candidate, 2).endswith(" two")
stop(candidate)

run(f"compaction {first + 1}")
run(f"get k/a --rev={first}", error="required revision has been compacted")
run("defrag", URLS[1:])
statuses = json.loads(run("endpoint status -w json", URLS[1:]))
equal([status["Status"]["header"]["member_id"] for status in statuses], [ids[url] for url in URLS[1:]])
run("snapshot save backup", URLS[1:2])
assert os.path.getsize("backup") > 0
equal(run("del --prefix k/ --prev-kv"), "2 k/a 3 k/b 4")
equal(run("get --prefix k/"), "")
