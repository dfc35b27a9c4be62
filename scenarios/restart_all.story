# Every server is restarted under writes: the standbys' first, and the leader's after another
# has taken over from it. Commits never wait for one that is down.
cluster n1 n2 n3 durability quorum
lead n1
load 4 40ms
restart
expect accepted
expect history "n2 restarted" within 20s
expect history "n3 restarted" within 20s
expect term 2 leader n2|n3 within 20s
expect restarted within 20s
expect history "n1 restarted"
expect serving within 5s
expect rule all within 10s
# A second one, while one is under way, is refused and changes nothing.
restart
restart
expect refused TAN0122
expect restarted within 60s
end
