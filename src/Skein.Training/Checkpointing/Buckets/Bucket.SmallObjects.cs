using System.Net;
using Skein.Collectives.Primitives;

namespace Skein.Training.Checkpointing.Buckets;

/// <content>
/// Reads and writes small objects, such as lock files, directly under the key prefix that holds a run's checkpoints. Each call takes its
/// own time limits, and does not check that the job holds the <see cref="BucketLock"/>.
/// </content>
internal abstract partial class Bucket
{
    private const int MaxSmallObjectBytes = 16 << 20;

    // Set once the service has refused a conditional write as unsupported.
    private volatile bool lacksConditions;

    /// <summary>Returns an object's current version; null if it does not exist.</summary>
    public BucketFile? Find(string file, BucketTimeouts limits) => ListBelow("", "/", limits).FirstOrDefault(listed => listed.Key == file);

    /// <summary>Returns the current content of a listed object, up to 16 MiB.</summary>
    public byte[] Get(BucketFile file, BucketTimeouts limits)
    {
        if (file.Length == 0) return [];
        return SendAsync(ReadAsync, limits).Block();

        async Task<byte[]> ReadAsync(BucketRetry.Attempt attempt)
        {
            using BucketDownload.Connection download =
                await GetAsync(file.Key, 0, MaxSmallObjectBytes, null, attempt.Token).ConfigureAwait(false);
            using var content = new MemoryStream();
            await download.Content.CopyToAsync(content, attempt.Token).ConfigureAwait(false);
            return content.ToArray();
        }
    }

    public void Put(string file, byte[] content, BucketTimeouts limits) => PutAsync(file, content, null, limits).Block();

    /// <summary>Writes an object unless it has changed since it was listed. A service without conditional writes always writes.</summary>
    /// <param name="file">The object's key.</param>
    /// <param name="content">The object's new content.</param>
    /// <param name="version">The object's ETag in the listing; null if it did not exist.</param>
    /// <param name="limits">The time limits of each request.</param>
    /// <returns>False if the object has changed, perhaps by an attempt of this call whose response was lost.</returns>
    public bool TryReplace(string file, byte[] content, string? version, BucketTimeouts limits)
    {
        try
        {
            PutAsync(file, content, lacksConditions ? null : new WriteCondition(version), limits).Block();
            return true;
        }
        catch (IOException error) when (!lacksConditions && StatusOf(error) is HttpStatusCode.NotImplemented or HttpStatusCode.BadRequest)
        {
            lacksConditions = true;
        }
        catch (IOException error) when (IsConflict(error))
        {
            // Some S3-compatible services fail every condition, because they compare ETags in another form than they list them.
            if (Find(file, limits)?.Version != version) return false;
        }

        // The service cannot evaluate the condition, so write without one.
        Put(file, content, limits);
        return true;
    }

    private bool IsConflict(IOException error) =>
        StatusOf(error) is HttpStatusCode.PreconditionFailed or HttpStatusCode.Conflict || IsNotFound(error);

    private HttpStatusCode? StatusOf(IOException error) => AnswerOf(error.InnerException)?.Status;
}

/// <summary>The condition of a write.</summary>
/// <param name="Version">The ETag that the object must have; null if it must not exist.</param>
internal sealed record WriteCondition(string? Version);
