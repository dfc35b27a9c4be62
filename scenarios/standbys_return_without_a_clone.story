# Both standbys fail in recovery because of their hosts. They return with their old data once that is fixed.
cluster n1 n2 n3 durability quorum
lead n1
write w1
slow n2 copy 3600s
slow n3 copy 3600s
obstruct standbys directory
write w2 on n1
wait 120s
calm
expect acked w2 within 15s
expect replicating within 15s
expect term 1
