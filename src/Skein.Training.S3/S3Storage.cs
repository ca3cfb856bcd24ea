using System.Collections.Concurrent;
using System.Net;
using System.Text;
using Amazon.Runtime;
using Amazon.S3;
using Amazon.S3.Model;
using Skein.Collectives;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Checkpoints in a bucket of S3, or of another storage that speaks its protocol and lists an object as soon as it is written, as all of
/// today do. Thread-safe.
/// </summary>
/// <param name="client">Reaches it; who made it disposes it, after the last use of this.</param>
/// <param name="bucket">The bucket, which exists.</param>
/// <param name="prefix">What the names of all objects begin with, like a folder's path; empty for the bucket itself.</param>
public sealed class S3Storage(IAmazonS3 client, string bucket, string prefix = "") : CheckpointStorage
{
    private const string Scheme = "s3://";
    private const long SmallestPart = 32 << 20;
    private const int MostParts = 10_000;
    private const int PartsAtOnce = 4;
    private const int Requests = 3;

    // Small tensors are read one by one, each from where the one before ended: one request brings many.
    private const int Ahead = 1 << 20;
    private const int MostAhead = 64;
    private readonly ConcurrentDictionary<string, (long Offset, byte[] Bytes)> ahead = new();

    private readonly string root = prefix.Trim('/') is { Length: > 0 } path ? $"{path}/" : "";
    private S3Lock? held;

    /// <inheritdoc/>
    public override string Name => $"{Scheme}{bucket}/{root}".TrimEnd('/');

    /// <summary>The time between two signs of life of the job that has the lock.</summary>
    internal TimeSpan LockBeat { get; init; } = TimeSpan.FromSeconds(5);

    /// <summary>
    /// Opens the storage of an address such as <c>s3://bucket/prefix</c>. The credentials, and for Amazon's own the region, are found where
    /// its SDK looks: in <c>AWS_ACCESS_KEY_ID</c> and <c>AWS_SECRET_ACCESS_KEY</c>, the profile, or the machine's role.
    /// </summary>
    /// <param name="address">The bucket, and what the names begin with.</param>
    /// <param name="endpoint">Where another storage than Amazon's answers, such as <c>https://minio:9000</c>.</param>
    /// <param name="timeout">The longest that anything asked of it may take, of which each try has its part.</param>
    /// <exception cref="ArgumentException">The address is no such one.</exception>
    public static S3Storage Open(string address, Uri? endpoint, TimeSpan timeout)
    {
        ArgumentNullException.ThrowIfNull(address);
        if (!address.StartsWith(Scheme, StringComparison.Ordinal)
            || address[Scheme.Length..].Split('/', 2) is not [{ Length: > 0 } bucket, .. var rest])
        {
            throw new ArgumentException($"'{address}' is no place in S3: give s3://BUCKET/PREFIX", nameof(address));
        }

        var settings = new AmazonS3Config
        {
            Timeout = timeout / Requests,
            MaxErrorRetry = Requests - 1,
            // Checkpoints have checksums of their own, and not every storage knows Amazon's newer ones.
            RequestChecksumCalculation = RequestChecksumCalculation.WHEN_REQUIRED,
            ResponseChecksumValidation = ResponseChecksumValidation.WHEN_REQUIRED,
        };
        if (endpoint is not null) (settings.ServiceURL, settings.ForcePathStyle) = (endpoint.AbsoluteUri, true);
        try
        {
            return new S3Storage(new AmazonS3Client(settings), bucket, rest is [var prefix] ? prefix : "");
        }
        catch (AmazonClientException error)
        {
            throw new ArgumentException(
                $"{address}: {error.Message}: set AWS_REGION, or give another storage's endpoint", nameof(address), error);
        }
    }

    /// <inheritdoc/>
    public override IReadOnlyList<string> Folders() =>
        [.. List("", "/").SelectMany(static page => page.CommonPrefixes ?? []).Select(folder => folder[root.Length..].TrimEnd('/'))];

    /// <inheritdoc/>
    public override IReadOnlyDictionary<string, long> Files(string folder)
    {
        string path = PathOf(folder, "");
        // Some programs make an object for the folder itself.
        return Objects(path[root.Length..], "/").Where(found => found.Key.Length > path.Length)
            .ToDictionary(found => found.Key[path.Length..], static found => found.Size ?? 0);
    }

    /// <inheritdoc/>
    public override void Write(string folder, string file, Stream content)
    {
        ArgumentNullException.ThrowIfNull(content);
        held?.Confirm();
        Put(PathOf(folder, file), content);
    }

    /// <inheritdoc/>
    public override Stream OpenRead(string folder, string file, long offset, long length)
    {
        if (length == 0) return Stream.Null;
        string key = PathOf(folder, file);
        // What begins anew may have been written anew.
        if (offset > 0 && ahead.TryGetValue(key, out var known)
            && offset >= known.Offset && offset + length <= known.Offset + known.Bytes.Length)
        {
            return new MemoryStream(known.Bytes, (int)(offset - known.Offset), (int)length);
        }

        var request = new GetObjectRequest
        {
            BucketName = bucket,
            Key = key,
            ByteRange = new ByteRange(offset, offset + Math.Max(length, Ahead) - 1),
        };
        Stream content = Ask(() => client.GetObjectAsync(request)).ResponseStream;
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
        // One by one, since not every storage takes several in one request.
        Ask(() => Task.WhenAll(files.Select(file => client.DeleteObjectAsync(bucket, PathOf(folder, file)))));
    }

    /// <inheritdoc/>
    public override IDisposable? TryLock() => S3Lock.TryTake(this, LockBeat) is { } taken ? held = taken : null;

    /// <summary>Writes a small text, whoever has the lock.</summary>
    internal void Put(string file, string text) => Put(PathOf("", file), new MemoryStream(Encoding.UTF8.GetBytes(text)));

    /// <summary>The objects whose names begin so, after the prefix of all.</summary>
    internal IEnumerable<S3Object> Objects(string beginning, string? delimiter = null) =>
        List(beginning, delimiter).SelectMany(static page => page.S3Objects ?? []);

    /// <summary>Asks, and turns whatever goes wrong into an <see cref="IOException"/>.</summary>
    internal T Ask<T>(Func<Task<T>> request)
    {
        try
        {
            // Whoever trains may have a context that waits for this thread.
            return Task.Run(request).Block();
        }
        catch (AmazonS3Exception error) when (error.StatusCode is HttpStatusCode.Forbidden or HttpStatusCode.Unauthorized)
        {
            throw new IOException(
                $"{Name} does not let this user in ({error.ErrorCode}): check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, " +
                "and the user's rights",
                error);
        }
        catch (Exception error) when (error is AmazonServiceException or AmazonClientException or HttpRequestException
            or OperationCanceledException)
        {
            throw new IOException($"{Name} cannot be used: {error.Message}", error);
        }
    }

    private void Put(string key, Stream content) => Ask(async () =>
    {
        await UploadAsync(key, content).ConfigureAwait(false);
        return true;
    });

    private List<ListObjectsV2Response> List(string beginning, string? delimiter)
    {
        var request = new ListObjectsV2Request { BucketName = bucket, Prefix = root + beginning, Delimiter = delimiter };
        return Ask(async () =>
        {
            var pages = new List<ListObjectsV2Response>();
            do
            {
                pages.Add(await client.ListObjectsV2Async(request).ConfigureAwait(false));
                request.ContinuationToken = pages[^1].NextContinuationToken;
            }
            while (pages[^1].IsTruncated == true);
            return pages;
        });
    }

    private async Task UploadAsync(string key, Stream content)
    {
        if (content.Length <= SmallestPart)
        {
            await client.PutObjectAsync(new PutObjectRequest
            {
                BucketName = bucket,
                Key = key,
                InputStream = content,
                AutoCloseStream = false,
                UseChunkEncoding = false,
            }).ConfigureAwait(false);
            return;
        }

        string upload = (await client.InitiateMultipartUploadAsync(bucket, key).ConfigureAwait(false)).UploadId;
        try
        {
            var parts = new ConcurrentBag<PartETag>();
            var several = new ParallelOptions { MaxDegreeOfParallelism = PartsAtOnce };
            await Parallel.ForEachAsync(Parts(content), several, async (part, cancellation) =>
            {
                UploadPartResponse response = await client.UploadPartAsync(
                    new UploadPartRequest
                    {
                        BucketName = bucket,
                        Key = key,
                        UploadId = upload,
                        PartNumber = part.Number,
                        PartSize = part.Bytes.Length,
                        InputStream = new MemoryStream(part.Bytes),
                        UseChunkEncoding = false,
                    },
                    cancellation).ConfigureAwait(false);
                parts.Add(new PartETag(part.Number, response.ETag));
            }).ConfigureAwait(false);
            await client.CompleteMultipartUploadAsync(new CompleteMultipartUploadRequest
            {
                BucketName = bucket,
                Key = key,
                UploadId = upload,
                PartETags = [.. parts.OrderBy(static part => part.PartNumber)],
            }).ConfigureAwait(false);
        }
        catch
        {
            // Parts that belong to nothing would be paid for.
            await client.AbortMultipartUploadAsync(bucket, key, upload).ConfigureAwait(false);
            throw;
        }
    }

    private static IEnumerable<(int Number, byte[] Bytes)> Parts(Stream content)
    {
        long size = Math.Max(SmallestPart, (content.Length / MostParts) + 1);
        for (int number = 1; content.Position < content.Length; number++)
        {
            var bytes = new byte[Math.Min(size, content.Length - content.Position)];
            content.ReadExactly(bytes);
            yield return (number, bytes);
        }
    }

    private string PathOf(string folder, string file) => folder.Length == 0 ? root + file : $"{root}{folder}/{file}";
}
