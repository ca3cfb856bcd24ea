using System.Net;
using Amazon.Runtime;
using Amazon.S3;
using Amazon.S3.Model;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.Training.Tests;

/// <summary>Checkpoint storage behind a proxy that injects the faults of real S3 services.</summary>
[Trait("Tier", "Full")]
public sealed class S3FaultTests(S3Fixture s3) : IClassFixture<S3Fixture>, IAsyncLifetime
{
    private const string Step = "step-00000001";
    private const int Multipart = 33_600_001;

    private static readonly S3Timeouts Patient = new(TimeSpan.FromMinutes(2)) { FirstPause = TimeSpan.FromMilliseconds(1) };
    private static readonly S3Timeouts QuickToRetry = Patient with { Stall = TimeSpan.FromSeconds(1) };
    private static readonly S3Timeouts QuickToFail = new(TimeSpan.FromSeconds(0.6));

    private readonly string prefix = Guid.NewGuid().ToString("N");
    private readonly RecordingLogger logger = new();
    private FaultyS3Proxy? proxy;
    private AmazonS3Client? client;

    private FaultyS3Proxy Proxy => proxy ??= new FaultyS3Proxy(s3.Server);

    private AmazonS3Client Client => client ??= S3Fixture.Client(Proxy.Endpoint);

    public ValueTask InitializeAsync() => default;

    public async ValueTask DisposeAsync()
    {
        client?.Dispose();
        if (proxy is not null) await proxy.DisposeAsync();
    }

    [Theory]
    [InlineData(S3Fault.Busy, 7)]
    [InlineData(S3Fault.LoseResponse, 7)]
    [InlineData(S3Fault.Silent, 1)]
    public void Every_operation_outlasts_transient_faults(S3Fault fault, int count)
    {
        S3Storage storage = Open(QuickToRetry);
        byte[] content = Bytes(100_000);
        Proxy.Inject(fault, count);
        storage.Write(Step, "a", new MemoryStream(content));
        Proxy.Inject(fault, count);
        Assert.Equal(content.Length, storage.Files(Step)["a"]);
        Proxy.Inject(fault, count);
        Assert.Equal(content, Read(storage, "a", content.Length));
        Proxy.Inject(fault, count);
        storage.Delete(Step, ["a"]);
        Assert.Empty(storage.Files(Step));
        Assert.True(Proxy.Requests.Count > 4 * (count + 1));
    }

    [Theory]
    [InlineData(S3Fault.Busy)]
    [InlineData(S3Fault.Silent)]
    public async Task A_lasting_outage_ends_every_operation_with_an_IOException_that_names_the_bucket(S3Fault fault)
    {
        S3Storage storage = Open(QuickToFail);
        Proxy.Fault = _ => fault;
        Action[] operations =
        [
            () => storage.Folders(), () => storage.Write(Step, "a", new MemoryStream([1])), () => Read(storage, "a", 1),
            () => storage.Delete(Step, ["a"]), () => storage.TryLock(),
        ];
        IOException[] errors = await Task.WhenAll(operations.Select(static one => Assert.ThrowsAsync<IOException>(() => Task.Run(one))));
        Assert.All(errors, error => Assert.Contains(storage.Name, error.Message, StringComparison.Ordinal));
    }

    [Fact]
    public void An_outage_of_more_than_five_seconds_is_logged_once_and_survived()
    {
        S3Storage storage = Open(Patient with { FirstPause = TimeSpan.FromMilliseconds(200) });
        Proxy.Fault = _ => logger.Warnings.Length == 0 ? S3Fault.Busy : S3Fault.None;
        storage.Write(Step, "a", new MemoryStream([7]));
        Assert.Equal([7], Read(storage, "a", 1));
        Assert.Contains("503", Assert.Single(logger.Warnings), StringComparison.Ordinal);
    }

    [Fact]
    public void A_permanent_error_is_not_retried()
    {
        Proxy.Fault = static _ => S3Fault.Denied;
        var error = Assert.Throws<IOException>(() => Open(Patient).Folders());
        Assert.Equal(HttpStatusCode.Forbidden, Assert.IsType<AmazonServiceException>(error.InnerException, exactMatch: false).StatusCode);
        Assert.Single(Proxy.Requests);
    }

    [Theory]
    [InlineData(S3Fault.CutBody, 3_000_000)]
    [InlineData(S3Fault.CutBody, 5000)]
    [InlineData(S3Fault.StallBody, 3_000_000)]
    public void An_interrupted_download_resumes_at_the_first_missing_byte(S3Fault fault, int length)
    {
        byte[] content = Bytes(length);
        Open(Patient).Write(Step, "a", new MemoryStream(content));
        Proxy.Inject(fault, 2, static request => request.Range is not null);
        Assert.True(content.AsSpan().SequenceEqual(Read(Open(QuickToRetry), "a", length)));
        Assert.Contains(Proxy.Requests, static request => request.Range?.StartsWith("bytes=0-", StringComparison.Ordinal) == false);
    }

    [Fact]
    public void A_download_that_keeps_stalling_fails_though_each_attempt_brings_data()
    {
        Open(Patient).Write(Step, "a", new MemoryStream(Bytes(2_000_000)));
        Proxy.Fault = static _ => S3Fault.StallBody;
        Assert.Throws<IOException>(() => Read(Open(QuickToFail), "a", 2_000_000));
        Assert.InRange(Proxy.Requests.Count(static request => request.Range is not null), 0, 4);
    }

    [Fact]
    public void A_resumed_download_never_mixes_two_versions_of_an_object()
    {
        S3Storage storage = Open(Patient);
        storage.Write(Step, "a", new MemoryStream(Bytes(2_000_000)));
        Proxy.Inject(S3Fault.CutBody, 1);
        using Stream download = storage.OpenRead(Step, "a", 0, 2_000_000);
        storage.Write(Step, "a", new MemoryStream(new byte[2_000_000]));
        Assert.Throws<IOException>(() => download.CopyTo(Stream.Null));
    }

    [Theory]
    [InlineData(S3Fault.CutBody)]
    [InlineData(S3Fault.StallBody)]
    public void An_interrupted_listing_is_repeated(S3Fault fault)
    {
        Open(Patient).Write(Step, "a", new MemoryStream([1, 2]));
        Proxy.Inject(fault, 1);
        Assert.Equal([new("a", 2L)], Open(QuickToRetry).Files(Step));
    }

    [Fact]
    public void A_404_on_delete_counts_as_deleted()
    {
        S3Storage storage = Open(Patient);
        storage.Write(Step, "a", new MemoryStream([1]));
        Proxy.Inject(S3Fault.NotFound, 1, static request => request.Target.EndsWith("/absent", StringComparison.Ordinal));
        storage.Delete(Step, ["absent", "a"]);
        Assert.Empty(storage.Files(Step));
        Assert.Throws<IOException>(() => new S3Storage(Client, "no-such-bucket").Delete(Step, ["a"]));
    }

    [Fact]
    public async Task The_lock_survives_heartbeats_to_a_silent_server()
    {
        // The SDK reports its own timeout as a TimeoutException. Only the requests that get no answer have so short a limit.
        Proxy.Fault = static _ => S3Fault.Silent;
        using AmazonS3Client impatient = S3Fixture.Client(Proxy.Endpoint, timeout: QuickToFail.Stall);
        using var diverting = new DivertingClient(s3.Server.Endpoint, impatient);
        var storage = new S3Storage(diverting, S3Server.Bucket, prefix, Patient, logger) { LockBeat = TimeSpan.FromMilliseconds(50) };
        IDisposable held = storage.TryLock()!;
        await diverting.DivertTwoListingsUntilPut().WaitAsync(Patient.Total);
        storage.Write(Step, "a", new MemoryStream([1]));
        held.Dispose();
        Assert.Empty(storage.Files(""));
    }

    [Fact]
    public async Task Taking_the_lock_aborts_abandoned_checkpoint_uploads_and_no_others()
    {
        string[] foreign = [$"{prefix}-other/{Step}/a", $"{prefix}/data/a", $"{prefix}/nested/{Step}/a"];
        foreach (string key in foreign.Append($"{prefix}/{Step}/a")) await Client.InitiateMultipartUploadAsync(S3Server.Bucket, key);
        using IDisposable? held = Open(Patient).TryLock();
        Assert.Equal(foreign, await UnfinishedAsync());

        // The uploads of a live job stay.
        await Client.InitiateMultipartUploadAsync(S3Server.Bucket, $"{prefix}/{Step}/live");
        Assert.Null(Open(Patient).TryLock());
        Assert.Contains($"{prefix}/{Step}/live", await UnfinishedAsync());
    }

    [Fact]
    public void A_user_who_may_not_list_uploads_still_gets_the_lock()
    {
        Proxy.Inject(S3Fault.Denied, int.MaxValue, static request => request.Target.Contains("uploads", StringComparison.Ordinal));
        using IDisposable? held = Open(Patient).TryLock();
        Assert.NotNull(held);
    }

    [Fact]
    public async Task A_multipart_upload_survives_lost_responses_and_being_aborted_and_leaves_no_parts()
    {
        int initiations = 0, parts = 0, completions = 0;
        Proxy.Fault = request => request switch
        {
            { Method: "POST" } when !request.Target.Contains("uploadId", StringComparison.Ordinal) =>
                ++initiations == 1 ? S3Fault.LoseResponse : S3Fault.None,
            { Method: "POST" } => ++completions == 1 ? S3Fault.LoseResponse : S3Fault.None,
            { Method: "PUT" } => Interlocked.Increment(ref parts) switch { 1 => S3Fault.Busy, 2 => S3Fault.NotFound, _ => S3Fault.None },
            _ => S3Fault.None,
        };
        S3Storage storage = Open(Patient);
        byte[] content = Bytes(Multipart);
        storage.Write(Step, "a", new MemoryStream(content));
        Assert.True(content.AsSpan().SequenceEqual(Read(storage, "a", Multipart)));
        Assert.Empty(await UnfinishedAsync());
    }

    [Fact]
    public async Task A_failed_multipart_upload_is_aborted()
    {
        Proxy.Inject(S3Fault.Denied, int.MaxValue, static request => request.Method == "PUT");
        Assert.Throws<IOException>(() => Open(Patient).Write(Step, "a", new MemoryStream(new byte[Multipart])));
        Assert.Empty(await UnfinishedAsync());
    }

    private static byte[] Bytes(int length)
    {
        var bytes = new byte[length];
        new Random(length).NextBytes(bytes);
        return bytes;
    }

    private static byte[] Read(S3Storage storage, string file, int length)
    {
        var bytes = new byte[length];
        storage.Read(Step, file, 0, bytes);
        return bytes;
    }

    private S3Storage Open(S3Timeouts timeouts) =>
        new(Client, S3Server.Bucket, prefix, timeouts, logger) { LockBeat = TimeSpan.FromSeconds(1) };

    private async Task<string[]> UnfinishedAsync() =>
    [
        .. ((await Client.ListMultipartUploadsAsync(S3Server.Bucket, prefix)).MultipartUploads ?? [])
            .Select(static upload => upload.Key).Order(StringComparer.Ordinal),
    ];

    /// <summary>A client of the server that can send listings through another client.</summary>
    private sealed class DivertingClient(Uri endpoint, AmazonS3Client other)
        : AmazonS3Client(new BasicAWSCredentials(S3Server.AccessKey, S3Server.SecretKey), S3Fixture.Configure(endpoint))
    {
        private readonly TaskCompletionSource put = new(TaskCreationOptions.RunContinuationsAsynchronously);
        private volatile int left = -1;

        public Task DivertTwoListingsUntilPut()
        {
            left = 2;
            return put.Task;
        }

        public override Task<ListObjectsV2Response> ListObjectsV2Async(
            ListObjectsV2Request request, CancellationToken cancellationToken = default)
        {
            if (left <= 0) return base.ListObjectsV2Async(request, cancellationToken);
            left--;
            return other.ListObjectsV2Async(request, cancellationToken);
        }

        public override Task<PutObjectResponse> PutObjectAsync(PutObjectRequest request, CancellationToken cancellationToken = default)
        {
            if (left == 0) put.TrySetResult();
            return base.PutObjectAsync(request, cancellationToken);
        }
    }
}
