# Adds what is missing to the Secrets of a release, and replaces nothing. It runs in an empty
# directory. The arguments are the names of the nodes.
set -euo pipefail
shopt -s nullglob
umask 077

host=$KUBERNETES_SERVICE_HOST
[[ $host != *:* ]] || host=[$host]
echo "Authorization: Bearer $(<"$ACCOUNT_DIR/token")" >authorization

request() {
    curl --fail --silent --show-error --max-time 60 --cacert "$ACCOUNT_DIR/ca.crt" --header @authorization "${@:2}" \
        "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(<"$ACCOUNT_DIR/namespace")/secrets/$1?pretty=true"
}

# Copies the keys of a Secret to a directory of the same name.
load() {
    mkdir "$1"
    request "$1" >"$1.json"
    sed -n '/^  "data": {$/,/^  }/s/^    "\(.*\)": "\(.*\)",\?$/\1 \2/p' "$1.json" | while read -r key value; do
        base64 -d <<<"$value" >"$1/$key"
    done
}

# Copies the directory back. That fails if another Job has changed the Secret, and this one is retried.
store() {
    local file data='' version
    version=$(sed -n 's/^    "resourceVersion": \("[^"]*"\).*/\1/p' "$1.json")
    for file in "$1"/*; do data+=",\"${file##*/}\":\"$(base64 -w0 "$file")\""; done
    echo "{\"metadata\":{\"resourceVersion\":$version},\"data\":{${data#,}}}" |
        request "$1" --request PATCH --header "Content-Type: application/merge-patch+json" --data-binary @- >/dev/null
}

issue() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -keyout "$1.key" -out "$1.pem" "${@:2}"
}

if [ -n "${CA:-}" ]; then
    load "$CA"
    load "$CERTIFICATES"
    if [ ! -e "$CA/ca.key" ]; then
        if [ -e "$CERTIFICATES/ca.pem" ]; then
            echo "the Secret $CERTIFICATES has certificates, but $CA lacks their CA; set tls.existingSecret=$CERTIFICATES" >&2
            exit 1
        fi
        issue "$CA/ca" -subj "/CN=Warren CA" -addext keyUsage=critical,keyCertSign,cRLSign
        store "$CA"
    fi
    [ -e "$CERTIFICATES/ca.pem" ] || cp "$CA/ca.pem" "$CERTIFICATES"
    for node; do
        [ -e "$CERTIFICATES/$node.pem" ] || issue "$CERTIFICATES/$node" -subj "/CN=$node" -CA "$CA/ca.pem" -CAkey "$CA/ca.key" \
            -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=DNS:warren-node,DNS:$node"
    done
    store "$CERTIFICATES"
fi

# The pods wait for the password, so it comes last.
if [ -n "${ADMIN:-}" ]; then
    load "$ADMIN"
    [ -e "$ADMIN/password" ] || openssl rand -hex 16 | tr -d '\n' >"$ADMIN/password"
    store "$ADMIN"
fi
