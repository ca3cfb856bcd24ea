using System.Collections.Concurrent;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Training.Checkpointing;

namespace Skein.Jobs;

/// <summary>Reads tables and images from <c>s3://</c> URLs, with the credentials, retries and timeouts of S3 checkpoints.</summary>
public sealed class S3Data : ObjectStore
{
    private const string Scheme = "s3://";

    private readonly ConcurrentDictionary<string, S3Storage> buckets = [];
    private readonly string? endpoint;

    private S3Data(string? endpoint) => this.endpoint = endpoint;

    /// <summary>Makes <see cref="Table.Open(string, TableOptions?)"/>, image sets and predictors accept <c>s3://</c> URLs.</summary>
    /// <param name="endpoint">The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</param>
    /// <exception cref="UsageException">The program does not reference <c>Skein.Training.S3</c>.</exception>
    public static void Register(string? endpoint = null)
    {
        OptionalPackages.RequireS3();
        Register("s3", new S3Data(endpoint));
    }

    /// <summary>Returns the endpoint from which the run that trained a model read its data; null if it recorded none.</summary>
    /// <param name="modelFolder">The <c>model</c> folder of a run directory.</param>
    public static string? EndpointOfRun(string modelFolder)
    {
        try
        {
            return JobSpec.Load(Path.Combine(modelFolder, "..", RunFiles.Job)).S3Endpoint;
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
        (S3Storage bucket, string key) = Locate(prefix);
        string root = $"{prefix[..^key.Length].TrimEnd('/')}/";
        return bucket.ListObjects(key).Select(found => new StoredObject(root + found.Key, found.Length, found.Version));
    }

    /// <inheritdoc/>
    public override void Read(StoredObject source, long offset, Span<byte> buffer)
    {
        ArgumentNullException.ThrowIfNull(source);
        (S3Storage bucket, string key) = Locate(source.Url);
        using Stream content = bucket.OpenObject(key, source.Version, offset, buffer.Length);
        content.ReadExactly(buffer);
    }

    private (S3Storage Bucket, string Key) Locate(string url)
    {
        int slash = url.Length > Scheme.Length ? url.IndexOf('/', Scheme.Length) : -1;
        S3Storage bucket = buckets.GetOrAdd(slash < 0 ? url : url[..slash], name => (S3Storage)CheckpointLocation.Open(name, endpoint));
        return (bucket, slash < 0 ? "" : url[(slash + 1)..]);
    }
}
