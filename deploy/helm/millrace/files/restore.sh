# shellcheck shell=sh
# Defines restore_if_requested for start.sh. The state is on the data volume, so it survives every Helm revision:
#   restores          the settled requests, one per line: "restored|withdrawn|skipped BACKUP REQUEST"
#   restore.pending   "BACKUP REQUEST" of the request that was attempted last and has not succeeded
#   restore.staging   an incomplete restore
#   restore.ready     a complete restore that has not replaced the data yet
#   restored-from     the last restored backup, for a rollback to a chart that predates `restores`

settle() {
  grep -qsxF "$1" /data/restores || { echo "$1" >>/data/restores && sync /data/restores; }
}

# stage ARCHIVE REQUEST restores the archive next to the data. REQUEST is empty for an uploaded archive.
stage() {
  mkdir /data/restore.staging &&
    millrace restore "$1" --data /data/restore.staging/store &&
    echo "$2" >/data/restore.staging/request &&
    sync /data/restore.staging/request /data/restore.staging &&
    mv /data/restore.staging /data/restore.ready && return
  rm -rf /data/restore.staging
  return 1
}

# Replaces the data with a staged restore. After a crash, the next start repeats the remaining steps.
commit() {
  if [ -d /data/restore.ready/store ]; then
    if [ -e "$MILLRACE_DATA" ]; then
      rm -rf /data/replaced
      mv "$MILLRACE_DATA" /data/replaced
    fi
    mv /data/restore.ready/store "$MILLRACE_DATA"
  fi
  if [ -f /data/restore.ready/request ]; then
    staged=$(cat /data/restore.ready/request)
    if [ -n "$staged" ]; then
      settle "restored $staged"
      echo "${staged% *}" >/data/restored-from
    fi
    rm -f /data/restore.tar /data/restore.pending
    sync /data
  fi
  rm -rf /data/restore.ready /data/restore.staging
}

# See templates/restore.yaml for the forms of a request.
is_settled() {
  grep -qsxF -e "restored $request" -e "withdrawn $request" -e "skipped $request" /data/restores && return
  case ${request#* } in
    - | revision-*-unless-restored)
      grep -qsF -e "restored $RESTORE " -e "skipped $RESTORE " /data/restores ||
        grep -qsxF "$RESTORE" /data/restored-from ;;
    *) return 1 ;;
  esac
}

restore_if_requested() {
  commit
  # A full disk must not keep the server from starting.
  if [ -s /data/restored-from ]; then settle "restored $(cat /data/restored-from) -" || true; fi
  request="${RESTORE:-} ${RESTORE_REQUEST:--}"

  # A rollback must not revive a failed request that the user gave up on. Only Helm's own requests are withdrawn,
  # because other tools reuse the identifier for a retry.
  if [ -f /data/restore.pending ] && [ "$(cat /data/restore.pending)" != "$request" ]; then
    if grep -q ' revision-' /data/restore.pending; then
      settle "withdrawn $(cat /data/restore.pending)" || echo 'Cannot record the withdrawn restore request.' >&2
    fi
    rm /data/restore.pending
  fi

  if [ -n "${RESTORE_PERMIT:-}" ] && [ "$RESTORE_PERMIT" != "$request" ]; then
    echo "Not restoring $RESTORE, because no install or upgrade is requesting it. A rollback never restores."
    # Helm can reuse the values of this revision later, which must not count as a new request.
    grep -qsxF "restored $request" /data/restores || settle "skipped $request" ||
      echo 'Cannot record the skipped restore request.' >&2
  elif [ -n "${RESTORE:-}" ] && is_settled; then
    echo "Not restoring $RESTORE, because this request was already completed, withdrawn or skipped."
  elif [ -n "${RESTORE:-}" ]; then
    if [ -f /data/restore.tar ]; then
      echo 'Ignoring the uploaded restore.tar, because backup.restore is set. It is now named restore.refused.' >&2
      mv /data/restore.tar /data/restore.refused
    fi
    # The server must not start after a failure, because a later retry would drop what it acknowledged in between.
    if ! { echo "$request" >/data/restore.pending && stage "/backups/$RESTORE" "$request"; }; then
      echo "Cannot restore $RESTORE. The existing data is unchanged." \
        'Fix the cause and repeat the upgrade, or clear backup.restore to start the server with that data.' >&2
      exit 75
    fi
  fi
  if [ -f /data/restore.tar ] && ! stage /data/restore.tar ''; then
    echo 'Cannot restore the uploaded restore.tar. The server is starting with its existing data.' >&2
    mv /data/restore.tar /data/restore.refused
  fi
  commit
}
