# Backends outlive their postmaster while the agent stands still, and acknowledge what they flush. A lone primary keeps it.
cluster n1 durability quorum
lead n1
load 4 10ms
wait 100ms
stall n1 for 200ms
wait 100ms
freeze n1 agent for 900ms
kill n1 postmaster
wait 2s
expect serving within 20s
end
