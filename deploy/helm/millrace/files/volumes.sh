# shellcheck shell=sh
# Carries out STEPS, the plan from templates/_volumes.tpl. Each line is "ACTION NAME JSON". Requires api.sh.

# Server-side apply under Helm's name takes over a claim from an earlier chart without conflicts.
apply() {
  request PATCH "persistentvolumeclaims/$name?fieldManager=helm&force=true$1" \
    -H 'Content-Type: application/apply-patch+yaml' --data-binary "$body"
  expect "create or update the PersistentVolumeClaim $name" 200 201
}

delete() {
  request DELETE "$1" -H 'Content-Type: application/json' --data-binary "$body"
  expect "delete $1" 200 202 404
  for _ in $(seq 120); do
    get "$1" || return 0
    sleep 1
  done
  echo "$1 still exists after two minutes. Delete the pods that use it, and upgrade again." >&2
  exit 1
}

printf '%s\n' "$STEPS" >steps
# The dry run ensures that no claim changes if Kubernetes rejects one of them.
while read -r action name body; do
  [ "$action" != apply ] || apply '&dryRun=All'
done <steps
while read -r action name body; do
  case $action in
    apply | recreate) apply '' ;;
    delete) delete "persistentvolumeclaims/$name" ;;
    orphan) delete "statefulsets/$name" ;;
  esac
  echo "$action $name: done"
done <steps
