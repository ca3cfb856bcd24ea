using System.Collections.Concurrent;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Training.Checkpointing;

namespace Skein.Jobs;

/// <summary>Reads tables and images from S3 and Azure, with the same credentials, retries and timeouts as checkpoints.</summary>
/// <remarks>
/// Tables, image folders and WebDataset shards can be an object, a prefix or a pattern, also for <c>--test-data</c> and
/// <c>--calibration-data</c>. Objects are cached until their ETag changes, and a change during a download is an error. A later start
/// downloads only the missing pieces. For other storage, derive from <c>ObjectStore</c>.
/// </remarks>
public sealed class S3Data : ObjectStore
{
    private readonly ConcurrentDictionary<string, Bucket> buckets = [];
    private readonly string? endpoint;

    private S3Data(string? endpoint) => this.endpoint = endpoint;

    /// <summary>
    /// Makes <see cref="Table.Open(string, TableOptions?)"/>, image sets and predictors accept <c>s3://</c>, <c>az://</c> and
    /// other Azure URLs. Reading one needs the package <c>Skein.Training.S3</c> or <c>Skein.Training.Azure</c>.
    /// </summary>
    /// <param name="endpoint">The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</param>
    public static void Register(string? endpoint = null)
    {
        var store = new S3Data(endpoint);
        foreach (BucketService service in BucketService.All)
        {
            // A program may have registered its own store for Azure.
            foreach (string scheme in service.Schemes.Where(scheme => service.HasEndpoint || Of($"{scheme}://") is null))
            {
                Register(scheme, store);
            }
        }

        if (Of("https://") is null) Register("https", store);
    }

    /// <summary>Returns the endpoint from which the run that trained a model read its data; null if it recorded none.</summary>
    /// <param name="modelFolder">The <c>model</c> folder of a run directory.</param>
    public static string? EndpointOfRun(string modelFolder)
    {
        try
        {
            return JobSpec.Load(RunFiles.OfModel(Path.Combine(modelFolder, ".."), RunFiles.Job)).S3Endpoint;
        }
        catch (Exception error) when (error is UsageException or InvalidDataException)
        {
            return null;
        }
    }

    /// <inheritdoc/>
    public override IEnumerable<StoredObject> List(string prefix)
    {
        ArgumentNullException.ThrowIfNull(prefix);
        prefix = Normalize(prefix);
        (Bucket bucket, string key) = Locate(prefix);
        return WithUrls(bucket.ListObjects(key), prefix[..^key.Length]);
    }

    /// <inheritdoc/>
    public override void Read(StoredObject source, long offset, Span<byte> buffer)
    {
        ArgumentNullException.ThrowIfNull(source);
        (Bucket bucket, string key) = Locate(source.Url);
        using var content = new BucketDownload(bucket, key, offset, buffer.Length, source.Version);
        content.ReadExactly(buffer);
    }

    internal override IEnumerable<StoredObject>? TryListAfter(string folder, string after)
    {
        (Bucket bucket, string key) = Locate(folder);
        return bucket.TryListAfter(key, key + after) is { } files ? WithUrls(files, folder[..^key.Length]) : null;
    }

    internal override string Normalize(string url)
    {
        // Its question mark would be taken for a wildcard.
        if (url.Contains("?sig=", StringComparison.Ordinal) || url.Contains("&sig=", StringComparison.Ordinal))
        {
            throw new UsageException("a URL cannot carry a signature: move the part after its question mark to AZURE_STORAGE_SAS_TOKEN");
        }

        return BucketService.Normalize(url);
    }

    private static IEnumerable<StoredObject> WithUrls(IEnumerable<BucketFile> files, string bucket) =>
        files.Select(found => new StoredObject($"{bucket.TrimEnd('/')}/{found.Key}", found.Length, found.Version));

    private (Bucket Bucket, string Key) Locate(string url)
    {
        int slash = url.IndexOf('/', Math.Min(url.Length, url.IndexOf(':') + "://".Length));
        Bucket bucket = buckets.GetOrAdd(slash < 0 ? url : url[..slash], name => CheckpointLocation.Open(name, endpoint).AsBucket!);
        return (bucket, slash < 0 ? "" : url[(slash + 1)..]);
    }
}
