{{- define "quorate.name" -}}
{{- default .Release.Name .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: quorate
{{- end -}}

{{- define "quorate.metadata" -}}
namespace: {{ .Release.Namespace }}
labels:
  {{- include "quorate.labels" . | nindent 2 }}
{{- end -}}

{{/* The digest wins over the tag, because a tag can be moved to another image. */}}
{{- define "quorate.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}{{ .repository }}@{{ .digest }}{{- else -}}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{- end -}}
{{- end -}}
{{- end -}}

{{/* The DNS domain of the pods. Each pod fills in its namespace, so that kustomize can change the namespace. */}}
{{- define "quorate.peerDomain" -}}
{{ include "quorate.name" . }}-peers.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The number of the first pod. Pod 0 is node 1. */}}
{{- define "quorate.firstOrdinal" -}}
{{ sub .Values.firstNodeId 1 }}
{{- end -}}

{{- define "quorate.firstPod" -}}
{{ include "quorate.name" . }}-{{ include "quorate.firstOrdinal" . }}
{{- end -}}

{{/*
The nodes through which a pod finds its cluster. A cluster forms only if all of them have this same list, so a release that
joins another region never forms one. A standby must not list itself. A promoted release must not list the lost region.
*/}}
{{- define "quorate.peers" -}}
{{- $peers := list -}}
{{- /* A single node that has grown must know the others, or it would form a second cluster after losing its disk. */ -}}
{{- $listed := max .Values.firstNodes (ternary 3 1 (ge (int .Values.replicas) 3)) -}}
{{- range $offset := until (ternary 0 (int $listed) .Values.standby) -}}
{{- $ordinal := add (include "quorate.firstOrdinal" $) $offset -}}
{{- $pod := printf "%s-%d" (include "quorate.name" $) $ordinal -}}
{{- $peers = append $peers (printf "%d=%s.%s:7421" (add1 $ordinal) $pod (include "quorate.peerDomain" $)) -}}
{{- end -}}
{{- $domain := .Values.otherRegion.domain -}}
{{- range $id := ternary (list) .Values.otherRegion.join .Values.promoted -}}
{{- $pod := printf "%s-%d" (splitList "." $domain | first | trimSuffix "-peers") (sub $id 1) -}}
{{- $peers = append $peers (printf "%d=%s.%s:7421" (int $id) $pod $domain) -}}
{{- end -}}
{{- join "," $peers -}}
{{- end -}}

{{/* The address that a pod advertises to clients. Kubernetes replaces the variables in each pod. */}}
{{- define "quorate.advertisedAddress" -}}
{{- $internal := printf "{pod}.%s:7411" (include "quorate.peerDomain" .) -}}
{{- .Values.advertisedAddress | default $internal | replace "{pod}" "$(QUORATE_POD)" | replace "{index}" "$(POD_INDEX)" -}}
{{- end -}}

{{/* Additional names for the certificate of the client port, as JSON: clientNames and the advertised host of every pod. */}}
{{- define "quorate.externalNames" -}}
{{- $hosts := .Values.tls.certManager.clientNames -}}
{{- with regexReplaceAll ":[^:]*$" .Values.advertisedAddress "" -}}
{{- $host := . -}}
{{- range $offset := until (int $.Values.replicas) -}}
{{- $index := add (include "quorate.firstOrdinal" $) $offset -}}
{{- $pod := printf "%s-%d" (include "quorate.name" $) $index -}}
{{- $hosts = append $hosts ($host | replace "{pod}" $pod | replace "{index}" (toString $index)) -}}
{{- end -}}
{{- end -}}
{{- $dns := list -}}
{{- $ips := list -}}
{{- range uniq $hosts -}}
{{- if regexMatch "^[0-9.]+$|:" . -}}{{- $ips = append $ips (trimAll "[]" .) -}}{{- else -}}{{- $dns = append $dns . -}}{{- end -}}
{{- end -}}
{{- toJson (dict "dns" $dns "ips" $ips) -}}
{{- end -}}

{{/* Takes .Values.service or .Values.podServices. */}}
{{- define "quorate.serviceType" -}}
type: {{ .type }}
{{- if and (eq .type "LoadBalancer") .loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson .loadBalancerSourceRanges }}
{{- end }}
{{- end -}}

{{/* Not empty if a Service accepts clients from outside the Kubernetes cluster. */}}
{{- define "quorate.exposed" -}}
{{- if or (ne .Values.service.type "ClusterIP") .Values.podServices.enabled }}true{{ end -}}
{{- end -}}

{{/* Settings are strings, numbers, booleans and lists, which are written the same way in JSON and in TOML. */}}
{{- define "quorate.settings" -}}
{{- range $name, $value := . }}{{ if not (kindIs "map" $value) }}{{ $name }} = {{ toJson $value }}
{{ end }}{{ end -}}
{{- end -}}

{{- define "quorate.toml" -}}
{{- $listen := dict "peer" "[::]:7421" "http" "[::]:7431" -}}
{{- range include "quorate.clientPorts" . | fromJsonArray }}{{ $_ := set $listen .name (printf "[::]:%v" .port) }}{{ end -}}
{{- $own := dict "data_dir" "/var/lib/quorate" "listen" $listen -}}
{{- $amqp := dict -}}
{{- if .Values.amqp.allowPlaintext }}{{ $_ := set $amqp "allow_plaintext" true }}{{ end -}}
{{- if .Values.management.allowPlaintext }}{{ $_ := set $amqp "plaintext_management" true }}{{ end -}}
{{- if $amqp }}{{ $_ := set $own "amqp" $amqp }}{{ end -}}
{{- if .Values.mqtt.allowPlaintext }}{{ $_ := set $own "mqtt" (dict "allow_plaintext" true) }}{{ end -}}
{{- if .Values.definitions.secret }}{{ $_ := set $own "definitions_file" "/etc/quorate-definitions/definitions.json" }}{{ end -}}
{{- $links := dict -}}
{{- with .Values.links.allow }}{{ $_ := set $links "allow" . }}{{ end -}}
{{- if .Values.links.secrets }}{{ $_ := set $links "secrets_dir" "/etc/quorate-links" }}{{ end -}}
{{- if $links }}{{ $_ := set $own "links" $links }}{{ end -}}
{{- $all := mergeOverwrite (deepCopy .Values.config) $own -}}
{{ include "quorate.settings" $all }}
{{- range $section, $settings := $all }}{{ if kindIs "map" $settings }}
[{{ $section }}]
{{ include "quorate.settings" $settings }}
{{- end }}{{ end -}}
{{- end -}}

{{- define "quorate.check" -}}
{{- $first := int .Values.firstNodes -}}
{{- if not (has $first (list 1 3 5)) -}}
{{- fail "firstNodes must be 1, 3 or 5: an even number of nodes tolerates no more failures than one node fewer" -}}
{{- end -}}
{{- if and (lt (int .Values.replicas) $first) (not .Values.standby) -}}
{{- fail (printf "replicas (%d) is less than firstNodes (%d): the cluster forms when all of its first nodes are up" (int .Values.replicas) $first) -}}
{{- end -}}
{{- if and .Values.auth.enabled (not .Values.tls.enabled) -}}
{{- fail "auth.enabled needs tls.enabled: without mutual TLS between the nodes, anybody could bypass authentication through the peer port, and the nodes refuse to start. Use values-tls.yaml" -}}
{{- end -}}
{{- if and .Values.tls.clientCertificates (not .Values.auth.enabled) -}}
{{- fail "tls.clientCertificates authenticates clients, so it needs tls.enabled and auth.enabled" -}}
{{- end -}}
{{- if not (or .Values.insecure .Values.auth.enabled) -}}
{{- fail "authentication is off: use values-tls.yaml, or set insecure=true if only trusted programs can reach the cluster" -}}
{{- end -}}
{{- if and .Values.service.nodePorts (eq .Values.service.type "ClusterIP") -}}
{{- fail "service.nodePorts needs service.type NodePort or LoadBalancer" -}}
{{- end -}}
{{- if and (eq (int .Values.firstNodes) 1) (eq (int .Values.replicas) 2) -}}
{{- fail "a single node cannot grow to two nodes: set replicas to 3 or more" -}}
{{- end -}}
{{- if and .Values.links.allow .Values.networkPolicy.enabled (not .Values.networkPolicy.egress) -}}
{{- fail "the network policy would block the hosts of links.allow: add them to networkPolicy.egress" -}}
{{- end -}}
{{- $external := list -}}
{{- range include "quorate.externalPorts" . | fromJsonArray }}{{ $external = append $external .name }}{{ end -}}
{{- range .Values.externalPorts }}{{ if not (has . $external) -}}
{{- fail (printf "externalPorts lists %s, which the nodes do not serve: see the values amqp, mqtt, management and tls" .) -}}
{{- end }}{{ end -}}
{{- range keys .Values.service.nodePorts .Values.podServices.firstNodePorts }}{{ if not (has . $external) -}}
{{- fail (printf "%s has a node port, but the external ports are %s: see externalPorts" . (join ", " $external)) -}}
{{- end }}{{ end -}}
{{- if and .Values.podServices.enabled (not (regexMatch "[{](pod|index)[}]" .Values.advertisedAddress)) -}}
{{- fail "podServices.enabled needs an advertisedAddress that contains {pod} or {index}, such as {pod}.example.com:7411" -}}
{{- end -}}
{{- if and (contains "{index}" .Values.advertisedAddress) (semverCompare "<1.28.0-0" .Capabilities.KubeVersion.Version) -}}
{{- fail "{index} in advertisedAddress needs Kubernetes 1.28 or newer: use {pod}" -}}
{{- end -}}
{{- if and (regexMatch ":[0-9]*[{]index[}]$" .Values.advertisedAddress) (gt (add (include "quorate.firstOrdinal" .) .Values.replicas) 10) -}}
{{- fail "{index} as the last digit of a port works only up to pod 9: use {pod} in the host name" -}}
{{- end -}}
{{- include "quorate.checkRegions" . -}}
{{- end -}}

{{- define "quorate.checkRegions" -}}
{{- $other := .Values.otherRegion -}}
{{- if and (or $other.join $other.networks) (not $other.domain) -}}
{{- fail "otherRegion needs a domain, such as quorate-peers.quorate-west.svc.cluster.local" -}}
{{- end -}}
{{- if and $other.domain (not .Values.tls.enabled) -}}
{{- fail "otherRegion needs tls.enabled: only certificates tell the nodes of the other region from its other pods" -}}
{{- end -}}
{{- if eq $other.domain (include "quorate.peerDomain" . | replace "$(POD_NAMESPACE)" .Release.Namespace) -}}
{{- fail "otherRegion.domain is the domain of this release: install the two releases in namespaces with different names" -}}
{{- end -}}
{{- if and $other.domain .Values.networkPolicy.enabled (not $other.networks) -}}
{{- fail "the network policy would block the other region: list the address ranges of its pods in otherRegion.networks" -}}
{{- end -}}
{{- range $other.join }}{{ if and (ge (int .) (int $.Values.firstNodeId)) (lt (int .) (add $.Values.firstNodeId $.Values.replicas)) -}}
{{- fail (printf "node %d is in both regions: set firstNodeId to an ID that the cluster has never used" (int .)) -}}
{{- end }}{{ end -}}
{{- if and .Values.promoted (or .Values.standby (not $other.join)) -}}
{{- fail "promoted needs standby: false, and the same otherRegion.join as before" -}}
{{- end -}}
{{- if and .Values.standby (or (ne (int .Values.replicas) 1) (not $other.join)) -}}
{{- fail "standby needs replicas: 1, and the IDs of the voters in otherRegion.join" -}}
{{- end -}}
{{- end -}}

{{/* The names and numbers of the ports for applications, as a JSON list. The main port for AMQP is the first. */}}
{{- define "quorate.clientPorts" -}}
{{- $ports := list -}}
{{- if .Values.amqp.enabled -}}
{{- if .Values.tls.enabled }}{{ $ports = append $ports (dict "name" "amqps" "port" 5671) }}{{ end -}}
{{- if or .Values.amqp.allowPlaintext (not .Values.tls.enabled) }}{{ $ports = append $ports (dict "name" "amqp" "port" 5672) }}{{ end -}}
{{- end -}}
{{- if .Values.mqtt.enabled -}}
{{- if .Values.tls.enabled }}{{ $ports = append $ports (dict "name" "mqtts" "port" 8883) }}{{ end -}}
{{- if or .Values.mqtt.allowPlaintext (not .Values.tls.enabled) }}{{ $ports = append $ports (dict "name" "mqtt" "port" 1883) }}{{ end -}}
{{- end -}}
{{- if .Values.management.expose }}{{ $ports = append $ports (dict "name" "management" "port" 15672) }}{{ end -}}
{{- toJson (append $ports (dict "name" "client" "port" 7411)) -}}
{{- end -}}

{{/* Those of the ports for applications that clients outside Kubernetes may reach. */}}
{{- define "quorate.externalPorts" -}}
{{- $names := .Values.externalPorts | default (list (ternary "amqps" "amqp" .Values.tls.enabled) (ternary "mqtts" "mqtt" .Values.tls.enabled) "client") -}}
{{- $ports := list -}}
{{- range include "quorate.clientPorts" . | fromJsonArray }}{{ if has .name $names }}{{ $ports = append $ports . }}{{ end }}{{ end -}}
{{- toJson $ports -}}
{{- end -}}
