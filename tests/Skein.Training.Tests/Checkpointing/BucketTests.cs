using System.Net;
using System.Text.RegularExpressions;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Tests;

/// <summary>The behaviour of every object store, in a server that checks signatures and behind a proxy that injects faults.</summary>
public abstract class BucketTests : IAsyncLifetime
{
    private protected const string Step = "step-00000001";
    private protected const int Multipart = 33_600_001;

    private protected static readonly BucketTimeouts Patient = new(TimeSpan.FromMinutes(2)) { FirstPause = TimeSpan.FromMilliseconds(1) };
    private protected static readonly BucketTimeouts QuickToRetry = Patient with { Stall = TimeSpan.FromSeconds(1) };
    private protected static readonly BucketTimeouts QuickToFail = new(TimeSpan.FromSeconds(0.6));

    private FaultyS3Proxy? proxy;

    protected string Prefix { get; } = Guid.NewGuid().ToString("N");

    protected FaultyS3Proxy Proxy => proxy ??= new FaultyS3Proxy(Port);

    protected abstract int Port { get; }

    protected abstract string Url { get; }

    public ValueTask InitializeAsync() => default;

    public virtual async ValueTask DisposeAsync()
    {
        if (proxy is not null) await proxy.DisposeAsync();
        GC.SuppressFinalize(this);
    }

    [Fact]
    public void Files_are_as_in_a_folder()
    {
        Bucket storage = Open(Patient, Port);
        Assert.Equal($"{Url}/{Prefix}", storage.Name);
        Assert.Empty(storage.Folders());
        var random = new Random(3);
        // The last takes several parts.
        foreach ((string file, int length) in (ReadOnlySpan<(string, int)>)[("none", 0), ("small", 3_000_000), ("large", Multipart)])
        {
            var content = new byte[length];
            random.NextBytes(content);
            storage.Write("step-00000001", file, new MemoryStream(content));
            Assert.Equal(length, storage.Files("step-00000001")[file]);
            var read = new byte[length];
            storage.Read("step-00000001", file, 0, read);
            Assert.True(content.AsSpan().SequenceEqual(read));
            for (int i = 0; i < 50 && length > 0; i++)
            {
                int offset = random.Next(length), count = Math.Min(random.Next(1 << random.Next(22)), length - offset);
                storage.Read("step-00000001", file, offset, read.AsSpan(0, count));
                Assert.True(content.AsSpan(offset, count).SequenceEqual(read.AsSpan(0, count)));
            }
        }

        storage.Write("", "latest", new MemoryStream([1]));
        storage.Write("", "latest", new MemoryStream([2, 3]));
        Assert.Equal([2, 3], storage.ReadAll("", "latest", 2));
        Assert.Equal(["step-00000001"], storage.Folders());
        Assert.Equal(["latest"], storage.Files("").Keys);
        Assert.Throws<EndOfStreamException>(() => storage.ReadAll("", "latest", 3));
        Assert.Throws<IOException>(() => storage.ReadAll("", "absent", 3));
        storage.Delete("step-00000001", ["none", "small", "large", "absent"]);
        Assert.Empty(storage.Folders());
    }

    [Fact]
    public async Task A_training_goes_on_from_there_with_other_ranks()
    {
        var half = new Half { Storage = Open(Patient, Port) };
        Half.Outcome[] whole = await half.Whole("zero3", 2), second = await half.Second("zero3", 2);
        Assert.Equal(whole[0].State, second[0].State);
        Assert.Empty(Checkpoint.Open(half.Storage).Verify());
    }

    [Fact]
    public void A_job_keeps_others_out_until_it_ends_in_whatever_way()
    {
        Bucket first = Open(Patient, Port), second = Open(Patient, Port), third = Open(Patient, Port);
        IDisposable held = first.TryLock()!;
        Assert.Null(second.TryLock());
        held.Dispose();

        // One that gives no more signs of life, as after a kill.
        second.Put($"checkpoints.lock.{Guid.NewGuid():N}", [], second.Timeouts);
        using IDisposable? next = third.TryLock();
        Assert.NotNull(next);

        // It was taken for dead, and the place by another.
        third.Delete("", [.. third.Files("").Keys]);
        SpinWait.SpinUntil(() => third.Files("").Count > 0, 3 * third.LockBeat);
        var error = Assert.Throws<IOException>(() => third.Write("step-00000001", "index.json", new MemoryStream([1])));
        Assert.Contains("another job writes there now", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public void A_shared_lock_is_held_until_the_last_node_of_its_job_leaves()
    {
        IDisposable first = Open(Patient, Port).TryShareLock("job")!;
        using IDisposable? second = Open(Patient, Port).TryShareLock("job");
        Assert.NotNull(second);
        first.Dispose();
        Assert.Null(Open(Patient, Port).TryShareLock("job.2"));
        using IDisposable? returned = Open(Patient, Port).TryShareLock("job");
        Assert.NotNull(returned);
    }

    [Fact]
    public void A_conditional_write_replaces_only_the_listed_version()
    {
        Bucket storage = Open(Patient, Port);
        Assert.True(storage.TryReplace("a", [1], null, Patient));
        Assert.False(storage.TryReplace("a", [2], null, Patient));
        string first = storage.Find("a", Patient)!.Version;
        Assert.True(storage.TryReplace("a", [3], first, Patient));
        Assert.False(storage.TryReplace("a", [4], first, Patient));
        Assert.Equal([3], storage.Get(storage.Find("a", Patient)!, Patient));
    }

    [Fact]
    public void A_service_without_conditional_writes_still_locks()
    {
        Proxy.Fault = static request => request.Has("If-None-Match") ? S3Fault.NotImplemented : S3Fault.None;
        Bucket storage = Open(Patient);
        using IDisposable? held = storage.TryLock();
        Assert.Single(storage.Files(""));
        Assert.Single(Proxy.Requests, static request => request.Has("If-None-Match"));
    }

    [Fact]
    public void A_service_that_lists_only_whole_folders_is_locked_and_searched()
    {
        Proxy.Fault = static request => Regex.IsMatch(request.Target, "[?&]prefix=[^&]*(?<!/|%2F)(&|$)") ? S3Fault.Invalid : S3Fault.None;
        Bucket storage = Open(Patient);
        using IDisposable? held = storage.TryLock();
        foreach (string key in (string[])["data/a", "data/ab/c", "data/b"]) storage.Write("", key, new MemoryStream([1]));
        Assert.Equal(["data/a", "data/ab/c"], storage.ListObjects("data/a").Select(static file => file.Key));
    }

    [Theory]
    [InlineData(1000)]
    [InlineData(Multipart)]
    public void Every_upload_carries_a_checksum(int length)
    {
        Open(Patient).Write(Step, "a", new MemoryStream(new byte[length]));
        S3Request[] uploads = [.. Proxy.Requests.Where(static request => request.Method == "PUT" && !request.Target.Contains("blocklist"))];
        Assert.Equal(length == Multipart ? 2 : 1, uploads.Length);
        Assert.All(uploads, static request => Assert.True(request.Has("Content-MD5")));
    }

    [Theory]
    [InlineData(S3Fault.Busy, 7)]
    [InlineData(S3Fault.LoseResponse, 7)]
    [InlineData(S3Fault.Silent, 1)]
    public void Every_operation_outlasts_transient_faults(S3Fault fault, int count)
    {
        Bucket storage = Open(QuickToRetry);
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
        Bucket storage = Open(QuickToFail);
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
    public void A_permanent_error_is_not_retried()
    {
        Proxy.Fault = static _ => S3Fault.Denied;
        var error = Assert.Throws<IOException>(() => Open(Patient).Folders());
        Assert.Equal(HttpStatusCode.Forbidden, Open(Patient).AnswerOf(error.InnerException)?.Status);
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
        Bucket storage = Open(Patient);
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

    private protected static byte[] Bytes(int length)
    {
        var bytes = new byte[length];
        new Random(length).NextBytes(bytes);
        return bytes;
    }

    private protected static byte[] Read(Bucket storage, string file, int length)
    {
        var bytes = new byte[length];
        storage.Read(Step, file, 0, bytes);
        return bytes;
    }

    private protected Bucket Open(BucketTimeouts timeouts) => Open(timeouts, Proxy.Endpoint.Port);

    private protected abstract Bucket Open(BucketTimeouts timeouts, int port);
}
