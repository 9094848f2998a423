// Command readback writes each kind of object with Consul's client, and compares what it reads.
//
// Usage: readback ADDRESS, with a management token in CONSUL_HTTP_TOKEN.
package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"
)

var compared, failed int

func main() {
	client := must(api.NewClient(&api.Config{Address: os.Args[1]}))
	keys := newKeys()
	checkEntries(client.ConfigEntries(), keys)
	checkACLs(client.ACL(), keys)
	checkOthers(client)
	fmt.Printf("%d of %d reads are equal\n", compared-failed, compared)
	if failed > 0 {
		os.Exit(1)
	}
}

// compare reports a difference between two structs, apart from the fields that the server assigns.
func compare(label string, written, read any, assigned ...string) {
	ours, theirs := reflect.ValueOf(written).Elem(), reflect.ValueOf(read).Elem()
	for _, name := range slices.Concat(assigned, []string{"CreateIndex", "ModifyIndex", "Hash"}) {
		if field := theirs.FieldByName(name); field.IsValid() {
			field.Set(ours.FieldByName(name))
		}
	}
	compared++
	if !reflect.DeepEqual(written, read) {
		failed++
		fmt.Printf("FAILED %s\n  wrote %s\n  read  %s\n", label, must(json.Marshal(written)), must(json.Marshal(read)))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// result is must for the calls that also return metadata.
func result[T, M any](value T, _ M, err error) T {
	return must(value, err)
}

// pemKeys are a key pair and its self-signed certificate.
type pemKeys struct{ public, private, certificate string }

func newKeys() pemKeys {
	key := must(rsa.GenerateKey(rand.Reader, 2048))
	subject := &x509.Certificate{DNSNames: []string{"a.example"}, NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour)}
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return pemKeys{
		encode("PUBLIC KEY", must(x509.MarshalPKIXPublicKey(key.Public()))),
		encode("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key))),
		encode("CERTIFICATE", must(x509.CreateCertificate(rand.Reader, subject, subject, key.Public(), key))),
	}
}
