package main

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/hashicorp/consul/api"
)

//go:embed entries.json
var documents []byte

// dropped matches the empty blocks that count as unset; see docs/reference/deviations.md.
var dropped = regexp.MustCompile(`(\.JWT|defaults\.Destination|\.LeastRequestConfig|\.Forwarding|\.Remote|\.ExtAuthz|\.ExtProc|^api-gateway\.TLS\.SDS)$`)

// refusable matches the fields that Lictor lacks, and a redirect, which cannot be empty.
var refusable = regexp.MustCompile(`(GatewayFailure|\.Consecutive5xx|Limits\.PassiveHealthCheck|^api-gateway.*\.(SDS|Defaults)|-route\..*\.(TLS|Limits)|^terminating-gateway.*\.Credential(Injection)?|\.Redirect)$`)

func checkEntries(client *api.ConfigEntries, keys pemKeys) {
	var raw []map[string]any
	must(0, json.Unmarshal(documents, &raw))
	raw = append(raw, map[string]any{
		"Kind": api.InlineCertificate, "Name": "inline", "Certificate": keys.certificate, "PrivateKey": keys.private,
	})
	for _, document := range raw {
		entry := must(api.DecodeConfigEntry(document))
		roundTrip := func(label string) error {
			if _, _, err := client.Set(entry, nil); err != nil {
				return err
			}
			expected := entry
			if defaults, ok := entry.(*api.ServiceConfigEntry); ok && defaults.TransparentProxy == nil {
				filled := *defaults
				filled.TransparentProxy = &api.TransparentProxyConfig{}
				expected = &filled
			}
			compare(label, expected, result(client.Get(entry.GetKind(), entry.GetName(), nil)), "Status")
			return nil
		}
		must(0, roundTrip(entry.GetKind()))
		eachZero(reflect.ValueOf(entry), entry.GetKind(), true, func(path string) bool {
			err := roundTrip(path)
			if errors.As(err, &api.StatusError{}) && refusable.MatchString(path) {
				return false
			}
			return must(true, err)
		})
		must(0, roundTrip(entry.GetKind()+", without the zeros again"))
	}
}

// eachZero replaces each nil below value with an empty value, one at a time, and calls write.
// If that succeeds, it goes on inside the new value. isSent says whether an empty list or map is sent.
func eachZero(value reflect.Value, path string, isSent bool, write func(path string) bool) {
	kind := value.Kind()
	if (kind == reflect.Pointer || isSent && (kind == reflect.Slice || kind == reflect.Map)) && value.IsNil() {
		defer value.SetZero()
		switch kind {
		case reflect.Pointer:
			value.Set(reflect.New(value.Type().Elem()))
		case reflect.Slice:
			value.Set(reflect.MakeSlice(value.Type(), 0, 0))
		case reflect.Map:
			value.Set(reflect.MakeMap(value.Type()))
		}
		if dropped.MatchString(path) || !write(path) {
			return
		}
	}
	switch kind {
	case reflect.Pointer:
		eachZero(value.Elem(), path, true, write)
	case reflect.Slice:
		for at := range value.Len() {
			eachZero(value.Index(at), fmt.Sprintf("%s[%d]", path, at), true, write)
		}
	case reflect.Struct:
		for at := range value.NumField() {
			field := value.Type().Field(at)
			if field.Name != "Status" && !strings.HasPrefix(field.Name, "Legacy") { // only the server sets these
				eachZero(value.Field(at), path+"."+field.Name, !strings.Contains(field.Tag.Get("json"), "omitempty"), write)
			}
		}
	}
}
