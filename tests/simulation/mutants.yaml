# For each mutant: a seed that detects it, the duration of the faults in virtual seconds, and the violated invariant.
# Regenerate this file with `.venv/bin/python -m tests.simulation.find_mutants`.
aba-ack: {seed: 2772, seconds: 60, invariant: durable is on disk}
ack-before-durable: {seed: 0, seconds: 10, invariant: durable before sent}
adds-anybody: {seed: 388, seconds: 10, invariant: a removed store cannot rejoin}
adopts-any-snapshot: {seed: 0, seconds: 10, invariant: a damaged snapshot can be replaced}
answers-forgotten: {seed: 434, seconds: 10, invariant: applied once}
any-partner: {seed: 1073, seconds: 60, invariant: a read sees what was committed}
any-round-acks: {seed: 2416, seconds: 10, invariant: a read sees what was committed}
applies-own-command-early: {seed: 0, seconds: 5, invariant: replicas match a serial replay}
apply-undurable: {seed: 60, seconds: 10, invariant: applied <= committed and durable}
believes-any-condition: {seed: 3, seconds: 10, invariant: a read sees what was committed}
candidacy-before-durable: {seed: 19, seconds: 10, invariant: durable before sent}
change-before-noop: {seed: 1032, seconds: 10, invariant: no change before the leader's own first entry}
claims-what-is-taken: {seed: 3, seconds: 10, invariant: a queue item has one worker at a time}
commit-old-term: {seed: 2116, seconds: 10, invariant: a leader commits only entries of its term}
commit-past-append: {seed: 0, seconds: 10, invariant: no unexpected node exit}
compacts-to-the-newest: {seed: 0, seconds: 10, invariant: a damaged snapshot can be replaced}
compacts-unsaved: {seed: 0, seconds: 10, invariant: a damaged snapshot can be replaced}
comparison-sees-own-writes: {seed: 0, seconds: 10, invariant: the sum of all accounts stays the same}
confirms-what-is-lost: {seed: 3, seconds: 10, invariant: a queue item is acknowledged once}
cuts-damage: {seed: 221, seconds: 10, invariant: durable data is recovered}
double-counted-votes: {seed: 15, seconds: 10, invariant: elected by a majority}
epoch-from-the-backup: {seed: 0, seconds: 10, invariant: a new history has new numbers}
expiry-by-use: {seed: 15, seconds: 10, invariant: equal state}
fence-of-anybody: {seed: 1159, seconds: 10, invariant: no write with an older token follows one with a newer token}
first-election-by-majority: {seed: 2126, seconds: 10, invariant: no unexpected node exit}
former-life-acks: {seed: 2994, seconds: 10, invariant: a leader counts what is durable}
ignores-the-level: {seed: 20, seconds: 10, invariant: applied once}
index-outlives-state: {seed: 119, seconds: 10, invariant: no unexpected actor crash}
item-goes-with-its-worker: {seed: 1159, seconds: 10, invariant: no queue item is lost}
join-running-round: {seed: 0, seconds: 10, invariant: a read sees what was committed}
joiner-votes: {seed: 23, seconds: 10, invariant: a wiped node does not participate}
joint-by-new-voters: {seed: 1486, seconds: 10, invariant: elected by a majority}
joint-by-old-voters: {seed: 1619, seconds: 10, invariant: committed is on a quorum}
keeps-conflicting-log: {seed: 9, seconds: 10, invariant: the latest configuration in the log is active}
last-answer-only: {seed: 10, seconds: 10, invariant: applied once}
leader-counts-unsynced: {seed: 10, seconds: 10, invariant: committed is on a quorum}
leads-on-stalled-disk: {seed: 661, seconds: 10, invariant: a leader's disk works}
learners-counted: {seed: 39, seconds: 10, invariant: liveness}
lease-from-the-last-tick: {seed: 2819, seconds: 10, invariant: no lease expires early}
lease-waits-for-a-write: {seed: 944, seconds: 10, invariant: liveness}
loads-across-revisions: {seed: 3, seconds: 5, invariant: every replica can load and follow the log}
members-outlive-truncation: {seed: 212, seconds: 10, invariant: the latest configuration in the log is active}
members-when-committed: {seed: 15, seconds: 10, invariant: the latest configuration in the log is active}
minority-commits: {seed: 0, seconds: 10, invariant: committed is on a quorum}
no-check-quorum: {seed: 2472, seconds: 10, invariant: a leader reaches a quorum}
no-fence: {seed: 159, seconds: 10, invariant: recovered state matches the disk}
no-pre-vote: {seed: 64, seconds: 10, invariant: a healthy leader is not deposed}
no-restore: {seed: 3, seconds: 10, invariant: no unexpected actor crash}
no-stickiness: {seed: 5, seconds: 10, invariant: a healthy leader is not deposed}
part-missing: {seed: 20, seconds: 10, invariant: no unexpected actor crash}
promotes-at-once: {seed: 3, seconds: 10, invariant: a new voter is caught up}
queries-without-the-head: {seed: 15, seconds: 5, invariant: no query is stale}
range-keeps-a-key: {seed: 0, seconds: 10, invariant: the sum of all accounts stays the same}
read-before-noop: {seed: 20, seconds: 10, invariant: a read sees what was committed}
read-without-round: {seed: 3, seconds: 10, invariant: a read sees what was committed}
removed-campaigns: {seed: 15, seconds: 10, invariant: a non-voter starts no election}
removed-leader-counts-itself: {seed: 1159, seconds: 10, invariant: committed is on a quorum}
removed-leader-leads-on: {seed: 2439, seconds: 10, invariant: a removed leader steps down}
renewal-without-effect: {seed: 431, seconds: 10, invariant: applied once}
restore-repeats-store-ids: {seed: 3, seconds: 10, invariant: a new history has new numbers}
saved-before-durable: {seed: 70, seconds: 10, invariant: no unexpected node exit}
session-of-a-former-cluster: {seed: 675, seconds: 10, invariant: linearizable}
silent-learner: {seed: 15, seconds: 10, invariant: liveness}
skips-a-command: {seed: 0, seconds: 10, invariant: applied once}
snapshot-without-members: {seed: 15, seconds: 10, invariant: the latest configuration in the log is active}
splits-a-transaction: {seed: 61, seconds: 10, invariant: a watch delivers every change once}
statement-from-before: {seed: 212, seconds: 10, invariant: a read sees what was committed}
stores-ignored: {seed: 140, seconds: 10, invariant: a wiped node does not participate}
sync-retried: {seed: 128, seconds: 10, invariant: no unexpected node exit}
trims-before-publishing: {seed: 0, seconds: 5, invariant: every replica can load and follow the log}
truncate-always: {seed: 10, seconds: 10, invariant: applied <= committed and durable}
trusts-snapshots: {seed: 514, seconds: 10, invariant: no unexpected node exit}
two-changes-at-once: {seed: 15, seconds: 10, invariant: one change at a time}
unsynced-snapshot: {seed: 434, seconds: 10, invariant: durable data is recovered}
vote-before-durable: {seed: 434, seconds: 10, invariant: durable before sent}
watch-answers-too-far: {seed: 7, seconds: 10, invariant: a watch delivers every change once}
watch-forgets-what-a-snapshot-brought: {seed: 15, seconds: 10, invariant: equal snapshots}
watch-repeats: {seed: 10, seconds: 10, invariant: a watch delivers every change once}
watch-sleeps: {seed: 1, seconds: 10, invariant: a watch delivers every change once}
wiped-takes-part: {seed: 40, seconds: 10, invariant: a wiped node does not participate}
without-joint: {seed: 15, seconds: 10, invariant: a change of voters is joint}
writes-not-repeated: {seed: 36, seconds: 10, invariant: durable before sent}
