# The clones of n2 fail. That does not hold back n3, and n2 never gives up.
cluster n1 n2 n3 durability async
lead n1
write w1
obstruct n2 copy
obstruct standbys gap
expect upstream n3 n1 within 120s
wait 900s
calm
expect replicating within 40s
