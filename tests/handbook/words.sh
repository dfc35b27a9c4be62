# Words for the hidden blocks of pages whose hosts are db1, db2 and db3.

# sql STATEMENT...: on this host's server.
sql() { printf '%s;\n' "$@" | psql -XqAt -v ON_ERROR_STOP=1 -h "${SOCKETS:-/var/lib/tanist/run}" -U postgres; }

# On the leader: a client that inserts numbered rows, and notes those that were acknowledged. $1: a tablespace.
begin_writing() {
  sql "create role writer login password 'w'" "create table written (n int) tablespace ${1:-pg_default}" 'grant all on written to writer'
  local url='postgresql://writer:w@db1,db2,db3/postgres?target_session_attrs=read-write&connect_timeout=5' n=0
  {
    while [ ! -e "$STAGE/enough" ]; do
      n=$((n + 1))
      if psql -Xq "$url" -c "insert into written values ($n)" 2>/dev/null; then echo $n >>"$STAGE/acknowledged"; fi
      sleep 0.2
    done
    touch "$STAGE/written"
  } &
  wait_until test -s "$STAGE/acknowledged"
}
end_writing() { touch "$STAGE/enough" && wait_until test -e "$STAGE/written"; }
has_all_written() { [ -z "$(comm -23 <(sort "$STAGE/acknowledged") <(sql 'select n from written' | sort))" ]; }

# On the leader: so many segments of WAL, and the checkpoints that remove what nobody keeps.
write_segments() {
  for _ in $(seq "$1"); do sql 'insert into written values (0)' 'select pg_switch_wal()' >/dev/null; done
  sql checkpoint checkpoint
}
all_archived() { ! compgen -G '/var/lib/tanist/pgdata/pg_wal/archive_status/*.ready'; }
leads() { [ "$(sql 'select pg_is_in_recovery()')" = f ]; }
all_stream() { [ "$(tanist status | grep -c 'standby  *streaming')" = 2 ] && tanist status | grep 'Tolerates 1 host failure'; }

# Whether this host's agent has logged that since `forget_log`.
logged() { grep -q "$1" /var/log/tanist.log; }
forget_log() { : >/var/log/tanist.log; }

# Whether another agent runs here than at `note_agent`.
reloaded() { [ "$(pgrep -f 'tanist [a]gent' || echo "$agent")" != "$agent" ]; }
note_agent() { agent=$(pgrep -f 'tanist [a]gent'); }

# For a second cluster: a host's one-time token, and that so many members stream.
token_for() { tanist member add "$1" --json | grep -o '"token":"[^"]*' | cut -d'"' -f4; }
wait_until_streaming() { wait_until_printed "^$1\$" eval "tanist status | grep -c 'standby  *streaming'"; }
