using System.Collections.Concurrent;
using System.ComponentModel;
using System.Text;
using System.Text.RegularExpressions;
using Amazon.Runtime;
using Amazon.S3;
using Amazon.S3.Model;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Stores checkpoints in Amazon S3 or in an S3-compatible service with strongly consistent listings. Throttled, failed and stalled requests
/// are retried until a time limit, and interrupted downloads resume. Every failure is an <see cref="IOException"/>. Thread-safe.
/// </summary>
public sealed partial class S3Storage : CheckpointStorage
{
    private const string Scheme = "s3://";
    private const int DeletesAtOnce = 16;

    // Small tensors are read one after another, so one request prefetches many.
    private const int Ahead = 1 << 20;
    private const int MostAhead = 64;
    private readonly ConcurrentDictionary<string, (long Offset, byte[] Bytes)> ahead = new();

    private readonly S3Bucket bucket;
    private readonly S3Uploads uploads;
    private readonly string root;
    private S3Lock? held;

    /// <summary>
    /// Creates S3 checkpoint storage from a client that the caller has configured. Requests are retried for up to 5 minutes.
    /// </summary>
    /// <param name="client">The S3 client. The caller disposes it after the last use of this storage.</param>
    /// <param name="bucket">The name of an existing bucket.</param>
    /// <param name="prefix">The key prefix, like the path of a folder; empty for the root of the bucket.</param>
    public S3Storage(IAmazonS3 client, string bucket, string prefix = "")
        : this(client, bucket, prefix, new S3Timeouts(TimeSpan.FromMinutes(5)), NullLogger.Instance) { }

    internal S3Storage(IAmazonS3 client, string bucket, string prefix, S3Timeouts timeouts, ILogger logger)
    {
        root = prefix.Trim('/') is { Length: > 0 } path ? $"{path}/" : "";
        this.bucket = new S3Bucket(client, bucket, $"{Scheme}{bucket}/{root}".TrimEnd('/'), timeouts, logger);
        uploads = new S3Uploads(this.bucket);
    }

    /// <inheritdoc/>
    public override string Name => bucket.Address;

    /// <summary>The interval between the heartbeats of the job that holds the lock.</summary>
    internal TimeSpan LockBeat { get; init; } = TimeSpan.FromSeconds(5);

    internal S3Timeouts Timeouts => bucket.Timeouts;

    /// <summary>
    /// Opens a URL such as <c>s3://bucket/prefix</c>. Credentials and region come from the AWS SDK's usual sources:
    /// <c>AWS_ACCESS_KEY_ID</c> and <c>AWS_SECRET_ACCESS_KEY</c>, the profile, or the machine's role. Outages are logged to standard error.
    /// </summary>
    /// <param name="address">The bucket and key prefix.</param>
    /// <param name="endpoint">
    /// The URL of an S3-compatible service, such as <c>https://minio:9000</c>; null for that in
    /// <c>AWS_ENDPOINT_URL_S3</c> or <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.
    /// </param>
    /// <param name="timeout">
    /// How long a failing request is retried; above 0. An attempt that transfers nothing for a third of this time is abandoned.
    /// </param>
    /// <exception cref="ArgumentException">
    /// The address is not an <c>s3://</c> URL, the address or endpoint contains credentials, or no region is configured.
    /// </exception>
    public static S3Storage Open(string address, Uri? endpoint, TimeSpan timeout)
    {
        ArgumentNullException.ThrowIfNull(address);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(timeout, TimeSpan.Zero);
        // The address is not quoted: an invalid one may contain a secret key.
        const string Credentials = "credentials belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        if (Address().Match(address) is not { Success: true } url)
        {
            throw new ArgumentException($"an S3 address must have the form s3://BUCKET/PREFIX; {Credentials}", nameof(address));
        }

        endpoint ??= EndpointIn("AWS_ENDPOINT_URL_S3") ?? EndpointIn("AWS_ENDPOINT_URL");
        if (endpoint is { UserInfo.Length: > 0 })
        {
            throw new ArgumentException($"the S3 endpoint must not contain a user or password; {Credentials}", nameof(endpoint));
        }

        var settings = new AmazonS3Config
        {
            // S3Retry does the waiting; the SDK needs one retry to correct clock skew.
            MaxErrorRetry = 1,
            // Checkpoints have their own checksums, and not every service supports Amazon's newer ones.
            RequestChecksumCalculation = RequestChecksumCalculation.WHEN_REQUIRED,
            ResponseChecksumValidation = ResponseChecksumValidation.WHEN_REQUIRED,
        };
        if (endpoint is not null) (settings.ServiceURL, settings.ForcePathStyle) = (endpoint.AbsoluteUri, true);
        try
        {
            return new S3Storage(
                new AmazonS3Client(settings), url.Groups["bucket"].Value, url.Groups["prefix"].Value, new S3Timeouts(timeout),
                LauncherEnvironment.CreateLogger());
        }
        catch (AmazonClientException error)
        {
            throw new ArgumentException(
                $"{address}: {error.Message}: set AWS_REGION, or give the endpoint of an S3-compatible service", nameof(address), error);
        }
    }

    /// <inheritdoc/>
    public override IReadOnlyList<string> Folders() =>
        [.. List("", "/", Timeouts).SelectMany(static page => page.CommonPrefixes ?? []).Select(key => key[root.Length..].TrimEnd('/'))];

    /// <inheritdoc/>
    public override IReadOnlyDictionary<string, long> Files(string folder)
    {
        string path = PathOf(folder, "");
        // Some programs make an object for the folder itself.
        return Objects(path[root.Length..], "/", Timeouts).Where(found => found.Key.Length > path.Length)
            .ToDictionary(found => found.Key[path.Length..], static found => found.Size ?? 0);
    }

    /// <inheritdoc/>
    public override void Write(string folder, string file, Stream content)
    {
        ArgumentNullException.ThrowIfNull(content);
        held?.Confirm();
        uploads.WriteAsync(PathOf(folder, file), content).Block();
    }

    /// <inheritdoc/>
    public override Stream OpenRead(string folder, string file, long offset, long length)
    {
        if (length == 0) return Stream.Null;
        string key = PathOf(folder, file);
        // A read from the start bypasses the cache, because the object may have been replaced.
        if (offset > 0 && ahead.TryGetValue(key, out var known)
            && offset >= known.Offset && offset + length <= known.Offset + known.Bytes.Length)
        {
            return new MemoryStream(known.Bytes, (int)(offset - known.Offset), (int)length);
        }

        var content = new S3Download(bucket, key, offset, Math.Max(length, Ahead));
        if (length >= Ahead) return content;
        using (content)
        {
            var bytes = new MemoryStream(Ahead);
            content.CopyTo(bytes);
            if (ahead.Count >= MostAhead) ahead.Clear();
            ahead[key] = (offset, bytes.ToArray());
            bytes.Position = 0;
            return bytes;
        }
    }

    /// <inheritdoc/>
    public override void Delete(string folder, IReadOnlyCollection<string> files)
    {
        ArgumentNullException.ThrowIfNull(files);
        Delete(folder, files, Timeouts);
        // Services with real directories, such as SeaweedFS, would keep listing the empty folder.
        if (folder.Length > 0 && !Objects($"{folder}/", null, Timeouts).Any(found => found.Key != PathOf(folder, "")))
        {
            Delete(folder, [""], Timeouts);
        }
    }

    /// <inheritdoc/>
    /// <remarks>Taking the lock also aborts the multipart uploads that killed jobs left in this prefix's checkpoint folders.</remarks>
    public override IDisposable? TryLock()
    {
        // Listed first: this job's other ranks may begin uploads while a dead job's lock expires.
        List<MultipartUpload> abandoned = uploads.UnfinishedAsync(root, IsCheckpointFile).Block();
        if (S3Lock.TryTake(this, LockBeat) is not { } taken) return null;
        uploads.AbortAsync(abandoned).Block();
        return held = taken;

        // Other programs and jobs may upload elsewhere under the same prefix.
        bool IsCheckpointFile(string key) => key.StartsWith(root, StringComparison.Ordinal) && StepFile().IsMatch(key.AsSpan(root.Length));
    }

    /// <summary>Lists the objects whose keys start with a prefix, at any depth, with their sizes and ETags.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public IEnumerable<(string Key, long Length, string Version)> ListObjects(string prefix)
    {
        using IEnumerator<S3Object> found = Objects(prefix, null, Timeouts).GetEnumerator();
        while (MoveNext()) yield return (found.Current.Key[root.Length..], found.Current.Size ?? 0, found.Current.ETag);

        bool MoveNext()
        {
            try
            {
                return found.MoveNext();
            }
            catch (IOException error) when (MissingBucket(error) is { } missing)
            {
                throw missing;
            }
        }
    }

    /// <summary>Lists one level of the storage.</summary>
    /// <param name="folder">Empty for the top level, or a path that ends with a slash.</param>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public S3Folder ListFolder(string folder)
    {
        try
        {
            ListObjectsV2Response[] pages = [.. List(folder, "/", Timeouts)];
            return new(
                [
                    .. pages.SelectMany(static page => page.S3Objects ?? []).Select(found => new S3File(
                        found.Key[root.Length..], found.Size ?? 0, found.ETag,
                        found.LastModified?.ToUniversalTime() ?? DateTime.UnixEpoch)),
                ],
                [.. pages.SelectMany(static page => page.CommonPrefixes ?? []).Select(key => key[root.Length..])]);
        }
        catch (IOException error) when (MissingBucket(error) is { } missing)
        {
            throw missing;
        }
    }

    /// <summary>Reads a byte range of an object that <see cref="ListObjects"/> returned, and fails if it has changed since.</summary>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public Stream OpenObject(string key, string version, long offset, long length) =>
        new S3Download(bucket, root + key, offset, length, version);

    /// <summary>Writes a short text without checking the lock.</summary>
    internal void Put(string file, string text, S3Timeouts limits) =>
        uploads.PutAsync(PathOf("", file), Encoding.UTF8.GetBytes(text), limits).Block();

    /// <summary>Lists the objects whose keys continue the storage's prefix with <paramref name="beginning"/>.</summary>
    internal IEnumerable<S3Object> Objects(string beginning, string? delimiter, S3Timeouts limits) =>
        List(beginning, delimiter, limits).SelectMany(static page => page.S3Objects ?? []);

    // One request per file, since not every service supports bulk deletion.
    internal void Delete(string folder, IReadOnlyCollection<string> files, S3Timeouts limits) => Parallel.ForEachAsync(
        files, new ParallelOptions { MaxDegreeOfParallelism = DeletesAtOnce }, async (file, _) =>
        {
            try
            {
                await bucket.SendAsync(attempt => bucket.Client.DeleteObjectAsync(bucket.Name, PathOf(folder, file), attempt.Token), limits)
                    .ConfigureAwait(false);
            }
            catch (IOException error) when (S3Retry.IsNotFound(error))
            {
                // For an object that is already gone, Amazon answers 204 and Google 404.
            }
        }).Block();

    private IEnumerable<ListObjectsV2Response> List(string beginning, string? delimiter, S3Timeouts limits)
    {
        ListObjectsV2Response? page = null;
        do
        {
            string? next = page?.NextContinuationToken;
            yield return page = bucket.SendAsync(
                attempt => bucket.Client.ListObjectsV2Async(
                    new() { BucketName = bucket.Name, Prefix = root + beginning, Delimiter = delimiter, ContinuationToken = next },
                    attempt.Token),
                limits).Block();
        }
        while (page.IsTruncated == true);
    }

    private static Uri? EndpointIn(string variable) => Environment.GetEnvironmentVariable(variable) switch
    {
        null or "" => null,
        var text when Uri.TryCreate(text, UriKind.Absolute, out Uri? url) && url.Scheme is "http" or "https" => url,
        _ => throw new ArgumentException($"{variable} must be http://HOST:PORT or https://HOST:PORT"),
    };

    private FileNotFoundException? MissingBucket(IOException error) =>
        error.InnerException is AmazonServiceException { ErrorCode: "NoSuchBucket" }
            ? new($"the bucket of {Name} does not exist: check its name and the endpoint", error)
            : null;

    private string PathOf(string folder, string file) => folder.Length == 0 ? root + file : $"{root}{folder}/{file}";

    // A bucket is a name or an ARN.
    [GeneratedRegex(@"^s3://(?<bucket>[\w.-]+|arn:[\w:.-]+)(/(?<prefix>.*))?$", RegexOptions.IgnoreCase)]
    private static partial Regex Address();

    [GeneratedRegex(@"^step-\d+/[^/]+$")]
    private static partial Regex StepFile();
}
