using System.Net;
using System.Text;
using System.Text.Json;
using Amazon.Runtime;
using Amazon.Runtime.Signing;
using Skein.Collectives.Rendezvous;
using Skein.Jobs;
using Skein.Jobs.Functions;
using Skein.Jobs.Strategies.Functions;

namespace Skein.EndToEnd.Cloud;

/// <summary>The protocol between a driver and its functions, without training.</summary>
[Trait("Tier", "Quick")]
public sealed class InvocationTests
{
    private static readonly JobSecret Secret = JobSecret.FromHex("000102030405060708090a0b0c0d0e0f");
    private static readonly InvocationResult OneStep = new() { Status = 200, Outcomes = new byte[8], Seconds = 2 };
    private static readonly Invocation Request =
        new() { Job = "{}", Data = "1 sample", Storage = "s3://b/p", JobId = 1, Until = new(1, 2), Seconds = 600 };

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    [Fact]
    public async Task Dropped_throttled_and_failed_attempts_are_repeated()
    {
        var answers = new Queue<InvocationResult?>(
            [null, new() { Status = 429, Error = "busy" }, new() { Status = 500, Error = "disk" }, new() { Status = 200 }, OneStep]);
        await using LoopbackFunction function = await LoopbackFunction.StartAsync((_, _) => Task.FromResult(answers.Dequeue()));
        using var client = new FunctionClient(function.Url, Secret, null);
        Invoker invoker = Patient(client);
        Assert.Equal(1, (await invoker.InvokeAsync(Request, Token)).Steps);
        Assert.Equal((5, 4), (invoker.Invocations, invoker.Retries));
        Assert.True(invoker.Seconds > 2);
    }

    [Theory]
    [InlineData(400, typeof(UsageException), 1)]
    [InlineData(503, typeof(IOException), 12)]
    [InlineData(429, typeof(IOException), 12)]
    public async Task A_refusal_is_final_and_failures_are_limited(int status, Type error, int attempts)
    {
        await using LoopbackFunction function = await LoopbackFunction.StartAsync(
            (_, _) => Task.FromResult<InvocationResult?>(new() { Status = status, Error = "the reason" }));
        using var client = new FunctionClient(new Uri(function.Url, "api?code=hunter2"), Secret, null);
        Invoker invoker = Patient(client);
        string message = (await Assert.ThrowsAsync(error, () => invoker.InvokeAsync(Request, Token))).Message;
        Assert.Contains("the reason", message, StringComparison.Ordinal);
        Assert.DoesNotContain("hunter2", message, StringComparison.Ordinal);
        Assert.Equal(attempts, invoker.Invocations);
    }

    [Fact]
    public async Task A_throttled_worker_waits_for_its_turn_behind_another()
    {
        TaskCompletionSource occupied = new(), released = new();
        var handler = new Handler(async (number, token) =>
        {
            if (number == 1) occupied.SetResult();
            if (number == 1) await released.Task.WaitAsync(token);
            if (number == 40) released.SetResult();
            return number is 1 or > 40 ? new() { Content = new ByteArrayContent(OneStep.ToJson()) } : new(HttpStatusCode.TooManyRequests);
        });
        using var client = new FunctionClient(new Uri("http://127.0.0.1/"), Secret, null, handler);
        Invoker invoker = Patient(client);
        Task<InvocationResult> first = invoker.InvokeAsync(Request, Token);
        await occupied.Task;
        Assert.Equal(1, (await invoker.InvokeAsync(Request, Token)).Steps);
        Assert.Equal(1, (await first).Steps);
        Assert.Equal(41, invoker.Invocations);
    }

    [Fact]
    public async Task A_duplicate_overtakes_an_attempt_that_never_answers()
    {
        var handler = new Handler(async (number, token) =>
        {
            if (number == 1) await Task.Delay(Timeout.Infinite, token);
            return new() { Content = new ByteArrayContent(OneStep.ToJson()) };
        });
        using var client = new FunctionClient(new Uri("http://127.0.0.1/"), Secret, null, handler);
        var invoker = new Invoker(client, TimeSpan.FromMilliseconds(1)) { Patience = TimeSpan.FromMilliseconds(50) };
        Assert.Equal(1, (await invoker.InvokeAsync(Request, Token)).Steps);
        Assert.True(invoker.Retries > 0);
        Assert.Equal(1, invoker.Invocations - invoker.Retries);
    }

    // The handler answers in place of the network. The expected value is that of botocore's SigV4Auth for the same request.
    [Fact]
    public async Task A_request_to_a_Lambda_function_URL_has_the_signature_that_botocore_computes()
    {
        var url = new Uri("https://abc123.lambda-url.eu-west-1.on.aws/train?a=b%20c");
        AWSSigV4Parameters signing =
            FunctionClient.Signing(FunctionClient.LambdaRegion(url)!, new SessionAWSCredentials("key", "secret", "session"));
        signing.SignedAt = new DateTime(2026, 1, 2, 3, 4, 5, DateTimeKind.Utc);
        var handler = new Handler(static (_, _) => Task.FromResult(new HttpResponseMessage(HttpStatusCode.Forbidden)));
        using var client = new FunctionClient(url, Secret, signing, handler);
        Assert.False((await client.SendAsync(Request, Token)).IsTransient);
        Assert.Equal(
            [
                "AWS4-HMAC-SHA256 Credential=key/20260102/eu-west-1/lambda/aws4_request",
                "SignedHeaders=content-length;content-type;host;x-amz-content-sha256;x-amz-date;x-amz-security-token;x-skein-token",
                "Signature=1f2c4f19a3450efdaa720b9e31a7ee758ed039ffcc98d5fad8500ba8947b1958",
            ],
            handler.Authorization!.Split(", "));
        Assert.Null(FunctionClient.LambdaRegion(new Uri("https://abc123.lambda-url.eu-west-1.on.aws.example/")));
    }

    [Theory]
    [InlineData("""{"headers":{},"body":"{}"}""", 401)]
    [InlineData("""{"headers":{"authorization":"Bearer 00"},"body":"{}"}""", 401)]
    [InlineData("""{"requestContext":{"authorizer":null},"body":"{}"}""", 401)]
    [InlineData("""{"headers":{"Authorization":"Bearer 000102030405060708090a0b0c0d0e0f"},"body":"{}"}""", 400)]
    [InlineData("""{"headers":{"x-skein-token":"000102030405060708090a0b0c0d0e0f"},"body":"[1"}""", 400)]
    [InlineData("""{"requestContext":{"authorizer":{"iam":{}}}}""", 400)]
    public async Task A_function_URL_event_needs_the_secret_or_a_signature_before_it_is_parsed(string payload, int status)
    {
        using var worker = new FunctionWorker();
        byte[] answer = await LambdaRuntime.AnswerAsync(Encoding.UTF8.GetBytes(payload), null, Secret, worker, Token);
        Assert.Equal(status, JsonSerializer.Deserialize<JsonElement>(answer).GetProperty("statusCode").GetInt32());
    }

    [Theory]
    [InlineData("""{"strategy":"local-sgd","workloads":"plugin.dll"}""", 1, "workloads")]
    [InlineData("""{"strategy":"ddp"}""", 1, "local-sgd")]
    [InlineData("""{"strategy":"local-sgd","chaos":"kill:every=1s"}""", 1, "--chaos")]
    [InlineData("""{"strategy":"local-sgd","workload":"/absent/table.csv","target":"y"}""", 1, "s3://")]
    [InlineData("{}", 2, "upgrade")]
    public async Task A_function_refuses_jobs_that_it_must_not_run(string job, int version, string named)
    {
        using var worker = new FunctionWorker();
        byte[] request = JsonSerializer.SerializeToUtf8Bytes(
            Request with { Job = job, Version = version, Storage = "/absent" }, Invocation.Json);
        var result = JsonSerializer.Deserialize<InvocationResult>(
            await LambdaRuntime.AnswerAsync(request, null, null, worker, Token), Invocation.Json)!;
        Assert.Equal(400, result.Status);
        Assert.Contains(named, result.Error, StringComparison.Ordinal);
    }

    private static Invoker Patient(FunctionClient client) =>
        new(client, TimeSpan.FromMinutes(10)) { FirstPause = TimeSpan.Zero, Patience = TimeSpan.FromMinutes(10) };

    private sealed class Handler(Func<int, CancellationToken, Task<HttpResponseMessage>> answer) : HttpMessageHandler
    {
        private int count;

        public string? Authorization { get; private set; }

        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
        {
            Authorization = request.Headers.NonValidated["Authorization"].ToString();
            return answer(Interlocked.Increment(ref count), cancellationToken);
        }
    }
}
