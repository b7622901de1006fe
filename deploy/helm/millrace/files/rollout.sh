# shellcheck shell=sh
# Replaces outdated pods that block a rollout. Requires api.sh.
#
# A StatefulSet updates one pod and waits until it is ready. That pod needs a quorum, so it waits forever if the other
# pods are broken. This script deletes an outdated pod if all of the following hold for several checks in a row:
# - The pod is not ready.
# - The pod has not started, or no pod of its StatefulSet is ready. This spares a pod that is catching up.
# - A pod of the new revision is running, so that a broken revision does not spread.
checks_required=5

# Checks one StatefulSet, and sets `is_done=false` if it may still need help.
check() {
  if ! get "statefulsets/$1" || ! has "\"millrace/rollout\":\"$ROLLOUT\"" || [ -z "$(update_revision)" ]; then
    is_done=false
    return
  fi
  revision=$(update_revision) is_new_running=false is_any_ready=false unready=''
  for pod in $PODS; do
    if [ "${pod%-*}" != "$1" ] || ! get "pods/$pod" || pod_is_terminating; then continue; fi
    if pod_is_ready; then is_any_ready=true; fi
    if [ "$(string controller-revision-hash)" = "$revision" ]; then
      if has '"phase":"Running"' && ! container_has '"state":\{"(waiting|terminated)"'; then is_new_running=true; fi
    elif pod_is_ready; then
      rm -f "$pod.checks"
    else
      unready="$unready $pod" is_done=false
    fi
  done
  for pod in $unready; do
    if $is_new_running && get "pods/$pod" && is_stuck; then
      echo >>"$pod.checks"
      if [ "$(wc -l <"$pod.checks")" -ge $checks_required ]; then
        echo "Replacing the pod $pod, which is outdated and not ready"
        delete_pod "$pod"
      fi
    else
      rm -f "$pod.checks"
    fi
  done
}

is_stuck() {
  if pod_is_ready || [ "$(string controller-revision-hash)" = "$revision" ]; then return 1; fi
  ! $is_any_ready || ! container_has '"started":true'
}

while :; do
  is_done=true
  for statefulset in $STATEFULSETS; do check "$statefulset"; done
  if $is_done; then break; fi
  sleep 3
done
echo 'No outdated pod blocks the rollout'
