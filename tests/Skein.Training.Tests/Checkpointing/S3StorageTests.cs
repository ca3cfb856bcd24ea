using Amazon.S3;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.Training.Tests;

/// <summary>Checkpoints in a real S3 server that checks signatures.</summary>
[Trait("Tier", "Full")]
public sealed class S3StorageTests(S3Fixture s3) : IClassFixture<S3Fixture>, IDisposable
{
    private readonly string prefix = $"runs/{Guid.NewGuid():N}";
    private AmazonS3Client? client;

    public void Dispose() => client?.Dispose();

    [Fact]
    public void Files_are_as_in_a_folder()
    {
        S3Storage storage = Open();
        Assert.Equal($"s3://checkpoints/{prefix}", storage.Name);
        Assert.Empty(storage.Folders());
        var random = new Random(3);
        // The last takes several parts.
        foreach ((string file, int length) in (ReadOnlySpan<(string, int)>)[("none", 0), ("small", 3_000_000), ("large", 33_600_001)])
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
        var half = new Half { Storage = Open() };
        Half.Outcome[] whole = await half.Whole("zero3", 2), second = await half.Second("zero3", 2);
        Assert.Equal(whole[0].State, second[0].State);
        Assert.Empty(Checkpoint.Open(half.Storage).Verify());
    }

    [Fact]
    public void A_job_keeps_others_out_until_it_ends_in_whatever_way()
    {
        S3Storage first = Open(), second = Open(), third = Open();
        IDisposable held = first.TryLock()!;
        Assert.Null(second.TryLock());
        held.Dispose();

        // One that gives no more signs of life, as after a kill.
        second.Put($"checkpoints.lock.{Guid.NewGuid():N}", "", second.Timeouts);
        using IDisposable? next = third.TryLock();
        Assert.NotNull(next);

        // It was taken for dead, and the place by another.
        third.Delete("", [.. third.Files("").Keys]);
        SpinWait.SpinUntil(() => third.Files("").Count > 0, 3 * third.LockBeat);
        var error = Assert.Throws<IOException>(() => third.Write("step-00000001", "index.json", new MemoryStream([1])));
        Assert.Contains("another job writes there now", error.Message, StringComparison.Ordinal);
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

    private S3Storage Open() =>
        new(client ??= S3Fixture.Client(s3.Server.Endpoint), S3Server.Bucket, prefix) { LockBeat = TimeSpan.FromSeconds(1) };
}
