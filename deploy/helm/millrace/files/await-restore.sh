# shellcheck shell=sh
# Waits until the server is ready after a restore, and fails if the restore fails. Requires api.sh.
pod=$STATEFULSET-0
is_first_check=true
while :; do
  revision=''
  if get "statefulsets/$STATEFULSET"; then revision=$(update_revision); fi
  if [ -n "$revision" ] && get "pods/$pod" && ! pod_is_terminating &&
    [ "$(string controller-revision-hash)" = "$revision" ]; then
    if pod_is_ready; then break; fi
    # restore.sh exits with 75. If the container is running again, its next attempt may still succeed.
    if container_has '"exitCode":75,' && ! container_has '"state":\{"running"'; then
      if ! $is_first_check; then
        sed 's/.*"exitCode":75,//' response >failure && mv failure response
        string message | sed 's/\\n/\n/g' >&2
        echo "The restore failed. For the full log, run: kubectl logs --namespace $NAMESPACE $pod" >&2
        exit 1
      fi
      # This failure may be from an earlier upgrade. Retry now instead of waiting for the restart backoff.
      delete_pod "$pod"
    fi
    is_first_check=false
  fi
  sleep 2
done
echo 'The server is ready'
