import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.netty.GrpcSslContexts;
import io.netty.handler.ssl.SslContextBuilder;
import java.io.File;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Uses an etcd server as Java programs do. Prints one line for each scenario and exits with 1 when one of
 * them fails. The scenarios describe etcd's behavior; the tests run the same program against etcd and
 * against Ferrite.
 */
public final class JetcdClient {
  private static final Duration SCENARIO_LIMIT = Duration.ofMinutes(1);
  private static final Duration CALL_LIMIT = Duration.ofSeconds(30);

  /** The largest value fits into a request of the default --max-request-bytes, 1.5 MiB, with its key. */
  private static final int[] SIZES = {
    1, 100, 4 << 10, 64 << 10, 300 << 10, 1 << 20, (3 << 19) - 512
  };

  private interface Scenario {
    void run(Client client) throws Exception;
  }

  static void main(String[] arguments) throws Exception {
    Map<String, String> flags = new HashMap<>();
    for (String argument : arguments) {
      String[] parts = argument.split("=", 2);
      flags.put(parts[0], parts.length == 2 ? parts[1] : "");
    }
    Map<String, Scenario> scenarios = new LinkedHashMap<>();
    scenarios.put("values", JetcdClient::values);
    scenarios.put("transactions", JetcdClient::transactions);
    scenarios.put("watches", JetcdClient::watches);
    scenarios.put("leases", JetcdClient::leases);
    scenarios.put("locks", JetcdClient::locks);
    scenarios.put("elections", JetcdClient::elections);
    scenarios.put("large_values_at_once", JetcdClient::largeValuesAtOnce);
    scenarios.put("watch_from_the_past", JetcdClient::watchFromThePast);
    if ("issued_user".equals(flags.get("-only"))) {
      scenarios = Map.of("issued_user", JetcdClient::issuedUser);
    }

    boolean passed = true;
    ExecutorService executor = Executors.newCachedThreadPool();
    for (Map.Entry<String, Scenario> entry : scenarios.entrySet()) {
      long start = System.nanoTime();
      // A new connection has the lowest estimate of the bandwidth, and so the most frequent pings.
      try (Client client = connect(flags)) {
        Future<?> done =
            executor.submit(
                () -> {
                  entry.getValue().run(client);
                  return null;
                });
        done.get(SCENARIO_LIMIT.toSeconds(), TimeUnit.SECONDS);
        System.out.printf("ok %s in %d ms%n", entry.getKey(), millisecondsSince(start));
      } catch (Exception error) {
        passed = false;
        System.out.printf(
            "FAIL %s after %d ms: %s%n", entry.getKey(), millisecondsSince(start), error);
      }
    }
    // Threads of a scenario that hangs would keep the process alive.
    System.exit(passed ? 0 : 1);
  }

  private static Client connect(Map<String, String> flags) throws Exception {
    String ca = flags.get("-cacert");
    String scheme = ca == null ? "http://" : "https://";
    List<String> endpoints = new ArrayList<>();
    for (String endpoint : flags.getOrDefault("-endpoints", "127.0.0.1:2379").split(",")) {
      endpoints.add(scheme + endpoint);
    }
    ClientBuilder builder = Client.builder().endpoints(endpoints.toArray(String[]::new));
    // A response of a watch from the past holds up to a thousand revisions.
    builder.maxInboundMessageSize(64 << 20);
    if (ca != null) {
      SslContextBuilder ssl = GrpcSslContexts.forClient().trustManager(new File(ca));
      if (flags.containsKey("-cert")) {
        ssl.keyManager(new File(flags.get("-cert")), new File(flags.get("-key")));
      }
      builder.sslContext(ssl.build());
    }
    return builder.build();
  }

  /** Needs the certificate of a user who may write only the keys that begin with "issued_user". */
  private static void issuedUser(Client client) throws Exception {
    KV kv = client.getKVClient();
    await(kv.put(bytes("issued_user"), bytes("v")));
    String answer = await(kv.put(bytes("elsewhere"), bytes("v")).handle((_, error) -> "" + error));
    check(answer.contains("permission denied"), "a put without permission returns " + answer);
  }

  private static void values(Client client) throws Exception {
    KV kv = client.getKVClient();
    for (int size : SIZES) {
      ByteSequence key = bytes("values/" + size);
      ByteSequence value = value(size);
      await(kv.put(key, value));
      GetResponse got = await(kv.get(key));
      check(got.getKvs().getFirst().getValue().equals(value), size + " bytes are read back as others");
      check(await(kv.delete(key)).getDeleted() == 1, size + " bytes are not deleted");
    }
  }

  private static void transactions(Client client) throws Exception {
    KV kv = client.getKVClient();
    ByteSequence key = bytes("transactions");
    await(kv.delete(key));
    for (boolean first : new boolean[] {true, false}) {
      TxnResponse done =
          await(
              kv.txn()
                  .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0)))
                  .Then(Op.put(key, value(1 << 20), PutOption.DEFAULT))
                  .Else(Op.get(key, GetOption.DEFAULT))
                  .commit());
      check(done.isSucceeded() == first, "a transaction takes the other branch");
    }
  }

  private static void watches(Client client) throws Exception {
    ByteSequence key = bytes("watches");
    CountDownLatch events = new CountDownLatch(SIZES.length);
    AtomicReference<Throwable> failed = new AtomicReference<>();
    long before = await(client.getKVClient().get(key)).getHeader().getRevision();
    try (Watch.Watcher _ = watch(client, key, before + 1, events, failed)) {
      for (int size : SIZES) {
        await(client.getKVClient().put(key, value(size)));
      }
      awaitEvents(events, failed);
    }
  }

  private static void leases(Client client) throws Exception {
    ByteSequence key = bytes("leases");
    long lease = await(client.getLeaseClient().grant(60)).getID();
    await(client.getKVClient().put(key, value(64 << 10), PutOption.builder().withLeaseId(lease).build()));
    check(await(client.getLeaseClient().keepAliveOnce(lease)).getTTL() == 60, "not kept alive");
    await(client.getLeaseClient().revoke(lease));
    check(await(client.getKVClient().get(key)).getCount() == 0, "a key outlives its lease");
  }

  private static void locks(Client client) throws Exception {
    ByteSequence name = bytes("locks");
    long first = await(client.getLeaseClient().grant(60)).getID();
    long second = await(client.getLeaseClient().grant(60)).getID();
    ByteSequence held = await(client.getLockClient().lock(name, first)).getKey();
    CompletableFuture<?> waiting = client.getLockClient().lock(name, second);
    check(!waiting.isDone(), "two hold a lock");
    await(client.getLockClient().unlock(held));
    await(waiting);
    await(client.getLeaseClient().revoke(second));
    await(client.getLeaseClient().revoke(first));
  }

  private static void elections(Client client) throws Exception {
    ByteSequence name = bytes("elections");
    long lease = await(client.getLeaseClient().grant(60)).getID();
    var won = await(client.getElectionClient().campaign(name, lease, bytes("candidate")));
    var leader = await(client.getElectionClient().leader(name));
    check(leader.getKv().getValue().equals(bytes("candidate")), "another one leads");
    await(client.getElectionClient().resign(won.getLeader()));
    await(client.getLeaseClient().revoke(lease));
  }

  private static void largeValuesAtOnce(Client client) throws Exception {
    KV kv = client.getKVClient();
    ByteSequence key = bytes("large_values_at_once");
    ByteSequence value = value(1_400_000);
    await(kv.put(key, value));
    for (int round = 0; round < 4; round++) {
      List<CompletableFuture<GetResponse>> gets = new ArrayList<>();
      for (int number = 0; number < 20; number++) {
        gets.add(kv.get(key));
      }
      for (CompletableFuture<GetResponse> get : gets) {
        check(await(get).getKvs().getFirst().getValue().size() == value.size(), "bytes are missing");
      }
    }
  }

  private static void watchFromThePast(Client client) throws Exception {
    final int count = 2_000;
    KV kv = client.getKVClient();
    ByteSequence key = bytes("watch_from_the_past");
    ByteSequence value = value(10_000);
    long before = await(kv.get(key)).getHeader().getRevision();
    List<CompletableFuture<?>> puts = new ArrayList<>();
    for (int number = 0; number < count; number++) {
      puts.add(kv.put(key, value));
      if (puts.size() == 100) {
        await(CompletableFuture.allOf(puts.toArray(CompletableFuture[]::new)));
        puts.clear();
      }
    }
    CountDownLatch events = new CountDownLatch(count);
    AtomicReference<Throwable> failed = new AtomicReference<>();
    try (Watch.Watcher _ = watch(client, key, before + 1, events, failed)) {
      awaitEvents(events, failed);
    }
  }

  private static Watch.Watcher watch(
      Client client,
      ByteSequence key,
      long revision,
      CountDownLatch events,
      AtomicReference<Throwable> failed) {
    return client
        .getWatchClient()
        .watch(
            key,
            WatchOption.builder().withRevision(revision).build(),
            Watch.listener(response -> response.getEvents().forEach(_ -> events.countDown()), failed::set));
  }

  private static void awaitEvents(CountDownLatch events, AtomicReference<Throwable> failed)
      throws Exception {
    boolean all = events.await(CALL_LIMIT.toSeconds(), TimeUnit.SECONDS);
    check(all, events.getCount() + " events are missing; error: " + failed.get());
  }

  private static <T> T await(CompletableFuture<T> future) throws Exception {
    return future.get(CALL_LIMIT.toSeconds(), TimeUnit.SECONDS);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static ByteSequence value(int size) {
    byte[] bytes = new byte[size];
    new Random(size).nextBytes(bytes);
    return ByteSequence.from(bytes);
  }

  private static void check(boolean condition, String otherwise) {
    if (!condition) {
      throw new IllegalStateException(otherwise);
    }
  }

  private static long millisecondsSince(long start) {
    return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - start);
  }
}
