using Amazon.Runtime;
using Amazon.S3;
using Amazon.S3.Model;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;
using S3Bucket = Skein.Training.S3.S3Bucket;

namespace Skein.Training.Tests;

/// <summary>Checkpoints in a real S3 server.</summary>
[Trait("Tier", "Full")]
public sealed class S3StorageTests(S3Fixture s3) : BucketTests, IClassFixture<S3Fixture>
{
    private readonly RecordingLogger logger = new();
    private readonly Dictionary<int, AmazonS3Client> clients = [];

    protected override int Port => s3.Server.Endpoint.Port;

    protected override string Url => "s3://checkpoints";

    private AmazonS3Client Client => ClientOf(Proxy.Endpoint.Port);

    public override ValueTask DisposeAsync()
    {
        foreach (AmazonS3Client client in clients.Values) client.Dispose();
        return base.DisposeAsync();
    }

    [Fact]
    public void A_wrong_secret_key_is_refused_and_not_shown()
    {
        using AmazonS3Client stranger = S3Fixture.Client(s3.Server.Endpoint, "hunter2");
        var error = Assert.Throws<IOException>(() => new S3Storage(stranger, S3Server.Bucket).Folders());
        Assert.Equal("SignatureDoesNotMatch", Assert.IsType<AmazonS3Exception>(error.InnerException).ErrorCode);
        Assert.Contains("s3://checkpoints", error.Message, StringComparison.Ordinal);
        Assert.DoesNotContain("hunter2", error.ToString(), StringComparison.Ordinal);
    }

    [Fact]
    public void An_outage_of_more_than_five_seconds_is_logged_once_and_survived()
    {
        Bucket storage = Open(Patient with { FirstPause = TimeSpan.FromMilliseconds(200) });
        Proxy.Fault = _ => logger.Warnings.Length == 0 ? S3Fault.Busy : S3Fault.None;
        storage.Write(Step, "a", new MemoryStream([7]));
        Assert.Equal([7], Read(storage, "a", 1));
        Assert.Contains("503", Assert.Single(logger.Warnings), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(S3Fault.None, 1)]
    [InlineData(S3Fault.NotImplemented, 2)]
    public void A_listing_starts_after_a_key_unless_the_service_refuses_that(S3Fault fault, int requests)
    {
        foreach (string key in (string[])["log/08.json", "log/09.json", "log/10.json", "log/_sidecars/a", "more"])
        {
            Open(Patient, Port).Write("", key, new MemoryStream([1]));
        }

        Proxy.Fault = request => request.Target.Contains("start-after=", StringComparison.Ordinal) ? fault : S3Fault.None;
        Assert.Equal(["log/09.json", "log/10.json"], Open(Patient).TryListAfter("log/", "log/09")!.Select(static file => file.Key));
        Assert.Equal(requests, Proxy.Requests.Count(static request => request.Method == "GET"));
    }

    [Fact]
    public void A_404_on_delete_counts_as_deleted()
    {
        Bucket storage = Open(Patient);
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
        var storage = new S3Bucket(diverting, S3Server.Bucket, Prefix, Patient, logger) { LockBeat = TimeSpan.FromMilliseconds(50) };
        IDisposable held = storage.TryLock()!;
        await diverting.DivertTwoListingsUntilPut().WaitAsync(Patient.Total);
        storage.Write(Step, "a", new MemoryStream([1]));
        held.Dispose();
        Assert.Empty(storage.Files(""));
    }

    [Fact]
    public async Task Taking_the_lock_aborts_abandoned_checkpoint_uploads_and_no_others()
    {
        string[] foreign = [$"{Prefix}-other/{Step}/a", $"{Prefix}/data/a", $"{Prefix}/nested/{Step}/a"];
        foreach (string key in foreign.Append($"{Prefix}/{Step}/a")) await Client.InitiateMultipartUploadAsync(S3Server.Bucket, key);
        using IDisposable? held = Open(Patient).TryLock();
        Assert.Equal(foreign, await UnfinishedAsync());

        // The uploads of a live job stay.
        await Client.InitiateMultipartUploadAsync(S3Server.Bucket, $"{Prefix}/{Step}/live");
        Assert.Null(Open(Patient).TryLock());
        Assert.Contains($"{Prefix}/{Step}/live", await UnfinishedAsync());
    }

    [Fact]
    public void A_user_who_may_not_list_uploads_still_gets_the_lock()
    {
        Proxy.Inject(S3Fault.Denied, int.MaxValue, static request => request.Target.Contains("uploads", StringComparison.Ordinal));
        using IDisposable? held = Open(Patient).TryLock();
        Assert.NotNull(held);
    }

    [Fact]
    [Trait("Duration", "Long")]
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
        Bucket storage = Open(Patient);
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

    private protected override Bucket Open(BucketTimeouts timeouts, int port) =>
        new S3Bucket(ClientOf(port), S3Server.Bucket, Prefix, timeouts, logger) { LockBeat = TimeSpan.FromSeconds(1) };

    private AmazonS3Client ClientOf(int port) =>
        clients.GetValueOrDefault(port) ?? (clients[port] = S3Fixture.Client(new Uri($"http://127.0.0.1:{port}")));

    private async Task<string[]> UnfinishedAsync() =>
    [
        .. ((await Client.ListMultipartUploadsAsync(S3Server.Bucket, Prefix)).MultipartUploads ?? [])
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
