using Amazon.S3;
using Amazon.S3.Model;
using Microsoft.Extensions.Logging;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.S3;

/// <summary>Uploads large objects in parts, and aborts abandoned multipart uploads, whose parts are billed. Thread-safe.</summary>
internal sealed class S3Uploads(Bucket bucket, IAmazonS3 client, string name)
{
    private const int MaxRestarts = 2;

    // S3's minimum for any part but the last, and a size that it copies well within a request's time limit.
    private const long SmallestCopy = 5 << 20, LargestCopy = 128 << 20;

    /// <summary>Writes an object.</summary>
    /// <exception cref="IOException">The upload failed.</exception>
    public async Task WriteAsync(string key, Stream content)
    {
        long start = content.Position;
        for (int restarts = 0; ; restarts++)
        {
            try
            {
                await WriteInPartsAsync(key, content).ConfigureAwait(false);
                break;
            }
            catch (IOException error) when (bucket.IsNotFound(error) && restarts < MaxRestarts)
            {
                // The upload is gone: the answer to its completion was lost, or this rank began to write before rank 0 had the lock, and
                // rank 0 took the upload for an abandoned one.
                content.Position = start;
            }
        }

        // Left by an earlier writer of this object, or by a request whose answer was lost.
        string folder = key[..(key.LastIndexOf('/') + 1)];
        await AbortAsync(await UnfinishedAsync(folder, other => other == key).ConfigureAwait(false)).ConfigureAwait(false);
    }

    /// <summary>Rewrites an object from a copy of itself, which the server makes, and a stream. False if the object is too small.</summary>
    /// <exception cref="IOException">The upload failed, or the object has changed.</exception>
    public async Task<bool> TryAppendAsync(string key, BucketFile stored, Stream content)
    {
        if (stored.Length < SmallestCopy) return false;
        await WriteInPartsAsync(key, content, stored).ConfigureAwait(false);
        return true;
    }

    /// <summary>Lists unfinished multipart uploads, as far as the server and the user's permissions allow.</summary>
    public async Task<List<MultipartUpload>> UnfinishedAsync(string prefix, Func<string, bool> isWanted)
    {
        var found = new List<MultipartUpload>();
        try
        {
            ListMultipartUploadsResponse? page = null;
            do
            {
                (string? key, string? upload) = (page?.NextKeyMarker, page?.NextUploadIdMarker);
                var next = new ListMultipartUploadsRequest
                {
                    BucketName = name,
                    Prefix = prefix,
                    KeyMarker = key,
                    UploadIdMarker = upload,
                };
                page = await bucket.SendAsync(
                    attempt => client.ListMultipartUploadsAsync(next, attempt.Token), bucket.Timeouts.Brief).ConfigureAwait(false);
                found.AddRange((page.MultipartUploads ?? []).Where(one => isWanted(one.Key)));
                if ((page.NextKeyMarker, page.NextUploadIdMarker) == (key, upload)) break;
            }
            while (page.IsTruncated == true);
        }
        catch (IOException error)
        {
            Report(error);
        }

        return found;
    }

    /// <summary>Aborts multipart uploads. A failure is only logged: the next job tries again.</summary>
    public async Task AbortAsync(IEnumerable<MultipartUpload> uploads)
    {
        foreach (MultipartUpload upload in uploads)
        {
            try
            {
                await bucket.SendAsync(
                    attempt => client.AbortMultipartUploadAsync(name, upload.Key, upload.UploadId, attempt.Token),
                    bucket.Timeouts.Brief).ConfigureAwait(false);
            }
            catch (IOException error)
            {
                if (bucket.IsNotFound(error)) continue;
                Report(error);
                return;
            }
        }
    }

    // Not a warning: many users may write objects but not list uploads.
    private void Report(IOException error) => bucket.Logger.LogInformation("abandoned uploads were not removed: {Reason}", error.Message);

    private async Task WriteInPartsAsync(string key, Stream content, BucketFile? start = null)
    {
        InitiateMultipartUploadResponse begun = await bucket.SendAsync(attempt => client.InitiateMultipartUploadAsync(
            new() { BucketName = name, Key = key, ChecksumAlgorithm = S3Checksum.Algorithm(name) }, attempt.Token)).ConfigureAwait(false);
        var upload = new MultipartUpload { Key = key, UploadId = begun.UploadId };
        try
        {
            List<PartETag> copied = start is null ? [] : await CopyPartsAsync(upload, start).ConfigureAwait(false);
            List<PartETag> sent = await Bucket.SendPartsAsync(
                content, (number, bytes) => PutPartAsync(upload, copied.Count + number, bytes)).ConfigureAwait(false);
            await bucket.SendAsync(attempt => client.CompleteMultipartUploadAsync(
                new() { BucketName = name, Key = key, UploadId = upload.UploadId, PartETags = [.. copied, .. sent] }, attempt.Token))
                .ConfigureAwait(false);
        }
        catch
        {
            await AbortAsync([upload]).ConfigureAwait(false);
            throw;
        }
    }

    private async Task<List<PartETag>> CopyPartsAsync(MultipartUpload upload, BucketFile source)
    {
        long count = (source.Length + LargestCopy - 1) / LargestCopy;
        var parts = new List<PartETag>();
        for (int number = 1; number <= count; number++)
        {
            var request = new CopyPartRequest
            {
                SourceBucket = name,
                SourceKey = upload.Key,
                DestinationBucket = name,
                DestinationKey = upload.Key,
                UploadId = upload.UploadId,
                PartNumber = number,
                FirstByte = source.Length * (number - 1) / count,
                LastByte = (source.Length * number / count) - 1,
                ETagToMatch = [source.Version],
            };
            CopyPartResponse copy = await bucket.SendAsync(attempt => client.CopyPartAsync(request, attempt.Token)).ConfigureAwait(false);
            // A service that ignores the copy's headers has stored an empty part.
            if (string.IsNullOrEmpty(copy.ETag)) throw new IOException($"{bucket.Name} does not support UploadPartCopy");
            parts.Add(new PartETag(number, copy.ETag) { ChecksumCRC32 = S3Checksum.Algorithm(name) is null ? null : copy.ChecksumCRC32 });
        }

        return parts;
    }

    private async Task<PartETag> PutPartAsync(MultipartUpload upload, int number, byte[] bytes)
    {
        string? digest = S3Checksum.Digest(name, bytes);
        UploadPartResponse response = await bucket.SendAsync(attempt => client.UploadPartAsync(
            new UploadPartRequest
            {
                BucketName = name,
                Key = upload.Key,
                UploadId = upload.UploadId,
                PartNumber = number,
                PartSize = bytes.Length,
                InputStream = new MemoryStream(bytes),
                MD5Digest = digest,
                ChecksumAlgorithm = S3Checksum.Algorithm(name),
                UseChunkEncoding = false,
                StreamTransferProgress = (_, progress) => attempt.Report(progress.TransferredBytes),
            },
            attempt.Token)).ConfigureAwait(false);
        return new PartETag(number, response.ETag) { ChecksumCRC32 = digest is null ? response.ChecksumCRC32 : null };
    }
}
