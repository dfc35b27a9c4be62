{{/* The file for `tanist databases apply`. It names the passwords' files, so no password passes through Helm. */}}
{{- define "tanist.databases" -}}
{{- range $name, $role := .Values.roles -}}
  {{- $table := dict "login" $role.login "member_of" $role.memberOf -}}
  {{- if $role.passwordSecret }}{{ $_ := set $table "password_file" (print "/passwords/" (sha256sum $name)) }}{{ end -}}
  {{- printf "roles.%s = %s\n" (toJson $name) (include "tanist.toml" $table) -}}
{{- end -}}
{{- range $name, $database := .Values.databases -}}
  {{- printf "databases.%s = %s\n" (toJson $name) (include "tanist.toml" $database) -}}
{{- end -}}
{{- end }}

{{/* The sources of /passwords. They are optional, so that a missing one fails the Job instead of blocking its pod. */}}
{{- define "tanist.passwords" -}}
{{- $sources := list -}}
{{- range $name, $role := .Values.roles -}}
  {{- with $role.passwordSecret -}}
    {{- $item := dict "key" (.key | default "password") "path" (sha256sum $name) -}}
    {{- $sources = append $sources (dict "secret" (dict "name" .name "optional" true "items" (list $item))) -}}
  {{- end -}}
{{- end -}}
{{ toJson $sources }}
{{- end }}
