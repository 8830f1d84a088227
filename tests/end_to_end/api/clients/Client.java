// Java's HttpClient against a node: prints "ok", or ends with an exception. It offers HTTP/2 (h2c) with each request.
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

class Client {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    static HttpRequest request(String method, String url, String body, String... headers) {
        var builder = HttpRequest.newBuilder(URI.create(url)).method(method, BodyPublishers.ofString(body));
        return (headers.length == 0 ? builder : builder.headers(headers)).build();
    }

    static HttpResponse<String> ask(String method, String url, String body, String... headers) throws Exception {
        return CLIENT.send(request(method, url, body, headers), BodyHandlers.ofString());
    }

    static void check(boolean isRight, String what, HttpResponse<String> answer) {
        if (!isRight) throw new AssertionError(what + ": " + answer + " " + answer.body());
    }

    public static void main(String[] arguments) throws Exception {
        var node = arguments[0];
        var key = node + "/kv/java%2Fkey";
        var answer = ask("PUT", key, "value", "Content-Type", "text/plain");
        check(answer.statusCode() == 201, "put", answer);
        answer = ask("GET", key, "");
        check(answer.statusCode() == 200 && answer.body().equals("value"), "get", answer);
        var tag = answer.headers().firstValue("ETag").orElseThrow();
        answer = ask("GET", key, "", "If-None-Match", tag);
        check(answer.statusCode() == 304, "get of a known value", answer);
        answer = ask("PUT", key, "other", "If-Match", tag);
        check(answer.statusCode() == 204, "conditional put", answer);
        answer = ask("GET", key, "");
        check(answer.body().equals("other"), "get after it was overwritten", answer);
        List<CompletableFuture<HttpResponse<String>>> answers = new ArrayList<>();
        for (int i = 0; i < 200; i++) {
            answers.add(CLIENT.sendAsync(request("POST", node + "/kv/java-counter?incr=1", ""), BodyHandlers.ofString()));
        }
        for (var later : answers) check(later.get().statusCode() == 200, "increment", later.get());
        answer = ask("GET", node + "/kv/java-counter", "");
        check(answer.body().equals("200"), "counter", answer);
        answer = ask("DELETE", key, "");
        check(answer.statusCode() == 204, "delete", answer);
        answer = ask("GET", key, "");
        check(answer.statusCode() == 404, "get after the deletion", answer);
        System.out.println("ok");
    }
}
