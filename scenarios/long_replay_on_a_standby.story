# Of two standbys with the same WAL, the one that has replayed it is elected. The other is not re-cloned while it replays.
cluster n1 n2 n3 durability quorum
lead n1
write w1
wait 1s
slow n2 replay 120s
kill n1
expect history "n3 elected" within 5s
expect term 2 leader n3 within 125s
expect durable w1
