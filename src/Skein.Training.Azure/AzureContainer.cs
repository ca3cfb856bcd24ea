using System.Net;
using System.Xml;
using Azure;
using Azure.Identity;
using Azure.Storage;
using Azure.Storage.Blobs;
using Azure.Storage.Blobs.Models;
using Azure.Storage.Blobs.Specialized;
using Microsoft.Extensions.Logging;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Azure;

/// <summary>The requests of Azure's Blob API. Thread-safe.</summary>
internal sealed class AzureContainer(BlobContainerClient client, string url, string prefix, BucketTimeouts timeouts, ILogger logger)
    : Bucket(url, prefix, timeouts, logger)
{
    private static readonly UploadTransferValidationOptions Checksum = new() { ChecksumAlgorithm = StorageChecksumAlgorithm.MD5 };

    // Behind a firewall that drops packets, missing credentials must still be reported soon.
    private static readonly TimeSpan PublicProbeLimit = TimeSpan.FromSeconds(10);

    private volatile bool isPublic;

    /// <summary>A client without credentials, which takes over the reading if the user's are refused and the container is public.</summary>
    public BlobContainerClient? Anonymous { get; init; }

    public override string AccessSettings =>
        $"that {AzureSettings.ConnectionVariable}, {AzureSettings.KeyVariable} or {AzureSettings.SignatureVariable} is for this account "
        + "and allows listing, or that you are signed in to Azure with the role Storage Blob Data Reader or Contributor (in OneLake, a "
        + $"role in the workspace, or a signature in {AzureSettings.SignatureVariable}_ONELAKE)";

    protected override (string Code, string Message) MissingBucket =>
        ("ContainerNotFound", $"the container of {Name} does not exist in the account '{client.AccountName}': check both names");

    private bool HasSignedIn => HasAnswered && !isPublic;

    public override (HttpStatusCode Status, string? Code)? AnswerOf(Exception? error) => error switch
    {
        RequestFailedException { Status: not 0 } answer => ((HttpStatusCode)answer.Status, answer.ErrorCode),
        AuthenticationFailedException failure when !MaySignInLater(failure) =>
            (HttpStatusCode.Unauthorized, error.Message.Split('\n')[0].Trim()),
        _ => null,
    };

    public override bool IsTransient(Exception error) => error switch
    {
        // No answer, or a listing that was cut short.
        RequestFailedException { Status: 0 } or XmlException => true,
        // The upload was damaged on its way.
        RequestFailedException { ErrorCode: "Md5Mismatch" } => true,
        AuthenticationFailedException failure => MaySignInLater(failure),
        AggregateException { InnerException: { } cause } => IsTransient(cause),
        _ => base.IsTransient(error),
    };

    public override async Task<BucketDownload.Connection> GetAsync(
        string key, long offset, long end, string? version, CancellationToken token)
    {
        var options = new BlobDownloadOptions { Range = new(offset, end - offset) };
        if (version is not null) options.Conditions = new() { IfMatch = new ETag(version) };
        BlobDownloadStreamingResult response = await ReadAsync(
            reader => reader.GetBlobClient(Root + key).DownloadStreamingAsync(options, token), token).ConfigureAwait(false);
        BlobDownloadDetails details = response.Details;
        return new(response, response.Content, details.ETag.ToString("H"), details.ContentRange, details.ContentLength);
    }

    protected override async Task<BucketListing> ListAsync(BucketQuery query, CancellationToken token)
    {
        Page<BlobHierarchyItem> page = await ReadAsync(
            reader => reader.GetBlobsByHierarchyAsync(BlobTraits.Metadata, BlobStates.None, query.Delimiter, Root + query.Start, token)
                .AsPages(query.Next).FirstAsync(token).AsTask(),
            token).ConfigureAwait(false);
        // Data Lake lists each directory as an empty blob with this mark.
        IEnumerable<BlobItem> blobs = page.Values.Where(static item => item.IsBlob).Select(static item => item.Blob)
            .Where(static blob => blob.Metadata?.Keys.Contains("hdi_isfolder", StringComparer.OrdinalIgnoreCase) != true);
        return new(
            [
                .. blobs.Select(blob => new BucketFile(
                    blob.Name[Root.Length..], blob.Properties.ContentLength ?? 0, blob.Properties.ETag!.Value.ToString("H"),
                    blob.Properties.LastModified?.UtcDateTime ?? DateTime.UnixEpoch)),
            ],
            [.. page.Values.Where(static item => item.IsPrefix).Select(item => item.Prefix[Root.Length..])],
            page.ContinuationToken);
    }

    protected override Task PutAsync(string key, byte[] bytes, WriteCondition? condition, BucketTimeouts limits)
    {
        BlobRequestConditions? conditions = condition switch
        {
            null => null,
            { Version: { } version } => new() { IfMatch = new ETag(version) },
            _ => new() { IfNoneMatch = ETag.All },
        };
        return SendAsync(
            attempt => BlobOf(key).UploadAsync(
                new MemoryStream(bytes),
                new BlobUploadOptions { ProgressHandler = attempt, TransferValidation = Checksum, Conditions = conditions }, attempt.Token),
            limits);
    }

    // Both requests can be repeated, and the service discards the blocks of an unfinished upload by itself.
    protected override async Task WriteInPartsAsync(string key, Stream content)
    {
        BlockBlobClient blob = BlobOf(key);
        List<string> blocks = await StageBlocksAsync(blob, content).ConfigureAwait(false);
        await SendAsync(attempt => blob.CommitBlockListAsync(blocks, new CommitBlockListOptions(), attempt.Token)).ConfigureAwait(false);
    }

    // Only a blob that was written in parts has blocks that a new version can reuse.
    protected override async Task<bool> TryAppendAsync(BucketFile file, Stream content)
    {
        if (file.Length <= SmallestPart) return false;
        BlockBlobClient blob = BlobOf(file.Key);
        BlockList stored = await SendAsync(attempt => blob.GetBlockListAsync(BlockListTypes.Committed, cancellationToken: attempt.Token))
            .ConfigureAwait(false);
        if (stored.CommittedBlocks.Sum(static block => block.SizeLong) != file.Length) return false;
        List<string> added = await StageBlocksAsync(blob, content).ConfigureAwait(false);
        string[] blocks = [.. stored.CommittedBlocks.Select(static block => block.Name), .. added];
        var ifUnchanged = new CommitBlockListOptions { Conditions = new() { IfMatch = new ETag(file.Version) } };
        await SendAsync(attempt => blob.CommitBlockListAsync(blocks, ifUnchanged, attempt.Token)).ConfigureAwait(false);
        return true;
    }

    // The name of a directory has no final slash.
    protected override Task DeleteAsync(string key, BucketTimeouts limits) =>
        SendAsync(attempt => BlobOf(key.TrimEnd('/')).DeleteAsync(cancellationToken: attempt.Token), limits);

    private Task<List<string>> StageBlocksAsync(BlockBlobClient blob, Stream content) => SendPartsAsync(content, async (_, bytes) =>
    {
        string id = Convert.ToBase64String(Guid.NewGuid().ToByteArray());
        await SendAsync(attempt => blob.StageBlockAsync(
            id, new MemoryStream(bytes), new BlockBlobStageBlockOptions { ProgressHandler = attempt, TransferValidation = Checksum },
            attempt.Token)).ConfigureAwait(false);
        return id;
    });

    // Credentials that have worked are right, so a failed refresh is an outage of the identity service.
    private bool MaySignInLater(AuthenticationFailedException error) => HasSignedIn || AzureSignIn.IsOutage(error);

    private async Task<T> ReadAsync<T>(Func<BlobContainerClient, Task<T>> read, CancellationToken token)
    {
        if (isPublic) return await read(Anonymous!).ConfigureAwait(false);
        try
        {
            return await read(client).ConfigureAwait(false);
        }
        catch (Exception error) when (Anonymous is not null && !HasSignedIn && IsRefusal(error))
        {
            if (!await IsPublicAsync(Anonymous, token).ConfigureAwait(false)) throw;
            isPublic = true;
            return await read(Anonymous).ConfigureAwait(false);
        }
    }

    private bool IsRefusal(Exception error) =>
        error is AuthenticationFailedException || AnswerOf(error)?.Status is HttpStatusCode.Unauthorized or HttpStatusCode.Forbidden;

    /// <exception cref="RequestFailedException">The service is busy, so the whole attempt is to be repeated.</exception>
    private async Task<bool> IsPublicAsync(BlobContainerClient anonymous, CancellationToken token)
    {
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(token);
        limit.CancelAfter(PublicProbeLimit);
        try
        {
            await anonymous.GetBlobsByHierarchyAsync(BlobTraits.None, BlobStates.None, "/", Root, limit.Token)
                .AsPages(pageSizeHint: 1).FirstAsync(limit.Token).ConfigureAwait(false);
            return true;
        }
        catch (Exception error) when (AnswerOf(error) is null || !IsTransient(error))
        {
            return false;
        }
    }

    private BlockBlobClient BlobOf(string key) => client.GetBlockBlobClient(Root + key);
}
