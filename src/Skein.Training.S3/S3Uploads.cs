using System.Collections.Concurrent;
using Amazon.S3.Model;
using Microsoft.Extensions.Logging;

namespace Skein.Training.Checkpointing;

/// <summary>Uploads objects, large ones in parts, and aborts abandoned multipart uploads, whose parts are billed. Thread-safe.</summary>
internal sealed class S3Uploads(S3Bucket bucket)
{
    private const long SmallestPart = 32 << 20;
    private const int MostParts = 10_000;
    private const int PartsAtOnce = 4;
    private const int MostRestarts = 2;

    /// <summary>Writes an object.</summary>
    /// <exception cref="IOException">The upload failed.</exception>
    public async Task WriteAsync(string key, Stream content)
    {
        long start = content.Position;
        if (content.Length - start <= SmallestPart)
        {
            await PutAsync(key, Next(content, SmallestPart), bucket.Timeouts).ConfigureAwait(false);
            return;
        }

        for (int restarts = 0; ; restarts++)
        {
            try
            {
                await WriteInPartsAsync(key, content).ConfigureAwait(false);
                break;
            }
            catch (IOException error) when (S3Retry.IsNotFound(error) && restarts < MostRestarts)
            {
                // The upload is gone: the answer to its completion was lost, or this rank began to write before rank 0 had the lock, and
                // rank 0 took the upload for an abandoned one.
                content.Position = start;
            }
        }

        // Left by an earlier writer of this object, or by a request whose answer was lost.
        await AbortAsync(await UnfinishedAsync(key, other => other == key).ConfigureAwait(false)).ConfigureAwait(false);
    }

    /// <summary>Writes an object with one request.</summary>
    public Task PutAsync(string key, byte[] bytes, S3Timeouts limits) => bucket.SendAsync(
        attempt => bucket.Client.PutObjectAsync(
            new PutObjectRequest
            {
                BucketName = bucket.Name,
                Key = key,
                InputStream = new MemoryStream(bytes),
                UseChunkEncoding = false,
                StreamTransferProgress = attempt.OnProgress,
            },
            attempt.Token),
        limits);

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
                    BucketName = bucket.Name,
                    Prefix = prefix,
                    KeyMarker = key,
                    UploadIdMarker = upload,
                };
                page = await bucket.SendAsync(
                    attempt => bucket.Client.ListMultipartUploadsAsync(next, attempt.Token), bucket.Timeouts.Brief).ConfigureAwait(false);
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
                    attempt => bucket.Client.AbortMultipartUploadAsync(bucket.Name, upload.Key, upload.UploadId, attempt.Token),
                    bucket.Timeouts.Brief).ConfigureAwait(false);
            }
            catch (IOException error)
            {
                if (S3Retry.IsNotFound(error)) continue;
                Report(error);
                return;
            }
        }
    }

    // A copy, because an abandoned attempt may still read it after the caller has freed the content.
    private static byte[] Next(Stream content, long most)
    {
        byte[] bytes = GC.AllocateUninitializedArray<byte>((int)Math.Min(most, content.Length - content.Position));
        content.ReadExactly(bytes);
        return bytes;
    }

    private static IEnumerable<(int Number, byte[] Bytes)> Parts(Stream content)
    {
        long size = Math.Max(SmallestPart, (content.Length / MostParts) + 1);
        for (int number = 1; content.Position < content.Length; number++) yield return (number, Next(content, size));
    }

    // Not a warning: many users may write objects but not list uploads.
    private void Report(IOException error) => bucket.Logger.LogInformation("abandoned uploads were not removed: {Reason}", error.Message);

    private async Task WriteInPartsAsync(string key, Stream content)
    {
        InitiateMultipartUploadResponse begun = await bucket.SendAsync(
            attempt => bucket.Client.InitiateMultipartUploadAsync(bucket.Name, key, attempt.Token)).ConfigureAwait(false);
        var upload = new MultipartUpload { Key = key, UploadId = begun.UploadId };
        try
        {
            var parts = new ConcurrentBag<PartETag>();
            await Parallel.ForEachAsync(
                Parts(content), new ParallelOptions { MaxDegreeOfParallelism = PartsAtOnce },
                async (part, _) => parts.Add(await PutPartAsync(upload, part.Number, part.Bytes).ConfigureAwait(false)))
                .ConfigureAwait(false);
            List<PartETag> ordered = [.. parts.OrderBy(static part => part.PartNumber)];
            await bucket.SendAsync(attempt => bucket.Client.CompleteMultipartUploadAsync(
                new() { BucketName = bucket.Name, Key = key, UploadId = upload.UploadId, PartETags = ordered }, attempt.Token))
                .ConfigureAwait(false);
        }
        catch
        {
            await AbortAsync([upload]).ConfigureAwait(false);
            throw;
        }
    }

    private async Task<PartETag> PutPartAsync(MultipartUpload upload, int number, byte[] bytes)
    {
        UploadPartResponse response = await bucket.SendAsync(attempt => bucket.Client.UploadPartAsync(
            new UploadPartRequest
            {
                BucketName = bucket.Name,
                Key = upload.Key,
                UploadId = upload.UploadId,
                PartNumber = number,
                PartSize = bytes.Length,
                InputStream = new MemoryStream(bytes),
                UseChunkEncoding = false,
                StreamTransferProgress = attempt.OnProgress,
            },
            attempt.Token)).ConfigureAwait(false);
        return new PartETag(number, response.ETag);
    }
}
