// Go's net/http against a node: prints "ok", or says what was wrong and exits with 1.
package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
)

func check(isRight bool, what string, details ...any) {
	if !isRight {
		fmt.Println(what, details)
		os.Exit(1)
	}
}

func ask(method, url, body string, headers ...string) (int, string, http.Header) {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	check(err == nil, "request", err)
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	check(err == nil, "answer", err)
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	check(err == nil, "body", err)
	return response.StatusCode, string(content), response.Header
}

func main() {
	key := os.Args[1] + "/kv/go%2Fkey"
	status, _, _ := ask("PUT", key, "value", "Content-Type", "text/plain")
	check(status == 201, "put", status)
	status, body, headers := ask("GET", key, "")
	check(status == 200 && body == "value" && headers.Get("Content-Type") == "text/plain", "get", status, body, headers)
	status, _, _ = ask("GET", key, "", "If-None-Match", headers.Get("ETag"))
	check(status == 304, "get of a known value", status)
	status, _, _ = ask("PUT", key, "other", "If-Match", headers.Get("ETag"))
	check(status == 204, "conditional put", status)
	status, body, _ = ask("GET", key, "")
	check(status == 200 && body == "other", "get after it was overwritten", status, body)
	var group sync.WaitGroup
	for worker := 0; worker < 10; worker++ {
		group.Add(1)
		go func() {
			defer group.Done()
			for i := 0; i < 20; i++ {
				status, _, _ := ask("POST", os.Args[1]+"/kv/go-counter?incr=1", "")
				check(status == 200, "increment", status)
			}
		}()
	}
	group.Wait()
	_, body, _ = ask("GET", os.Args[1]+"/kv/go-counter", "")
	check(body == "200", "counter", body)
	status, _, _ = ask("DELETE", key, "")
	check(status == 204, "delete", status)
	status, _, _ = ask("GET", key, "")
	check(status == 404, "get after the deletion", status)
	fmt.Println("ok")
}
