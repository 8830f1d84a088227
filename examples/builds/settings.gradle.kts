// Put the token into the variable ZEPHYR_TOKEN, and build with `gradle --build-cache`.
// After one result above --value-max, Gradle turns its remote cache off for the rest of that build.
buildCache {
    remote<HttpBuildCache> {
        url = uri("http://cache:8080/kv/gradle/")
        isAllowInsecureProtocol = true
        isPush = true
        credentials {
            username = "default"
            password = System.getenv("ZEPHYR_TOKEN")
        }
    }
}
