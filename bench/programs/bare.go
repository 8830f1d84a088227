// One handler of net/http over a map, with the headers of a node's answers: what compiled code costs that does nothing else.
package main

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
)

var (
	values = map[string][]byte{}
	lock   sync.RWMutex
)

func handle(writer http.ResponseWriter, request *http.Request) {
	if request.Method == http.MethodPost {
		fill(request.Body)
		return
	}
	key := strings.TrimPrefix(request.URL.Path, "/kv/")
	headers := writer.Header()
	headers["Etag"] = []string{`"019a00000000000000000123456789ab"`}
	headers["X-Zephyr-Coordinator"] = []string{"a"}
	headers["X-Zephyr-Replicas"] = []string{"1/1"}
	if request.Method == http.MethodPut {
		value := make([]byte, request.ContentLength)
		io.ReadFull(request.Body, value)
		lock.Lock()
		values[key] = value
		lock.Unlock()
		writer.WriteHeader(http.StatusNoContent)
		return
	}
	lock.RLock()
	value, isThere := values[key]
	lock.RUnlock()
	if !isThere {
		writer.WriteHeader(http.StatusNotFound)
		return
	}
	headers["Content-Type"] = []string{"application/octet-stream"}
	headers["Last-Modified"] = []string{"Sun, 23 Nov 2025 05:06:00 GMT"}
	headers["Cache-Control"] = []string{"no-cache"}
	headers["X-Content-Type-Options"] = []string{"nosniff"}
	headers["Content-Length"] = []string{strconv.Itoa(len(value))}
	writer.Write(value)
}

// fill stores a batch of puts, which is how the benchmark loads its data.
func fill(body io.Reader) {
	var rows []struct {
		Key   string
		Value []byte
	}
	json.NewDecoder(body).Decode(&rows)
	lock.Lock()
	defer lock.Unlock()
	for _, row := range rows {
		values[row.Key] = row.Value
	}
}

// The argument is the port.
func main() {
	http.ListenAndServe("127.0.0.1:"+os.Args[1], http.HandlerFunc(handle))
}
