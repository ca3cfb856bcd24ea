using System.Collections.Concurrent;
using System.Net;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Benchmarks.Diagnosing;

/// <summary>A bucket in memory that counts the bytes that it receives. Like S3, it extends only objects of at least 5 MiB.</summary>
internal sealed class CountingBucket() : Bucket("s3://memory", "", new BucketTimeouts(TimeSpan.FromMinutes(1)), NullLogger.Instance)
{
    private const int SmallestCopy = 5 << 20;

    private readonly ConcurrentDictionary<string, MemoryStream> objects = [];
    private long received;

    public long Received => received;

    public override string AccessSettings => "";

    protected override (string Code, string Message) MissingBucket => ("", "");

    public override (HttpStatusCode Status, string? Code)? AnswerOf(Exception? error) => null;

    public override Task<BucketDownload.Connection> GetAsync(string key, long offset, long end, string? version, CancellationToken token)
    {
        var range = new MemoryStream(objects[key].GetBuffer(), (int)offset, (int)(Math.Min(end, objects[key].Length) - offset));
        return Task.FromResult(new BucketDownload.Connection(range, range, "", null, range.Length));
    }

    protected override Task<BucketListing> ListAsync(BucketQuery query, CancellationToken token)
    {
        IEnumerable<BucketFile> files = objects.Where(entry => entry.Key.StartsWith(query.Start, StringComparison.Ordinal))
            .Select(static entry => new BucketFile(entry.Key, entry.Value.Length, "", default));
        return Task.FromResult(new BucketListing([.. files], []));
    }

    protected override Task PutAsync(string key, byte[] bytes, WriteCondition? condition, BucketTimeouts limits) =>
        WriteInPartsAsync(key, new MemoryStream(bytes));

    protected override Task WriteInPartsAsync(string key, Stream content)
    {
        objects[key] = new MemoryStream();
        return ReceiveAsync(key, content);
    }

    protected override async Task<bool> TryAppendAsync(BucketFile file, Stream content)
    {
        if (file.Length < SmallestCopy) return false;
        await ReceiveAsync(file.Key, content);
        return true;
    }

    protected override Task DeleteAsync(string key, BucketTimeouts limits) => Task.FromResult(objects.TryRemove(key, out _));

    private Task ReceiveAsync(string key, Stream content)
    {
        Interlocked.Add(ref received, content.Length - content.Position);
        return content.CopyToAsync(objects[key]);
    }
}
