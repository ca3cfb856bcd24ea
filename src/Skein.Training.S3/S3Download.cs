using System.Buffers;
using System.Net.Http.Headers;
using Amazon.S3.Model;
using Skein.Collectives;
using Skein.Core;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Reads a byte range of an object. A download that is cut or stalls resumes at the first missing byte, provided that the object has not
/// been replaced. All interruptions of one download share one time limit. Not thread-safe.
/// </summary>
internal sealed class S3Download : ReadOnlyStream
{
    private const int BufferBytes = 1 << 20;

    private readonly S3Bucket bucket;
    private readonly S3Retry retry;
    private readonly string key;
    private readonly string? version;
    private readonly long end;
    private long received;
    private Connection? connection;
    private Memory<byte> unread;

    /// <summary>Requests the range, which ends early if the object does. With an ETag, only that version is accepted.</summary>
    /// <exception cref="IOException">The object cannot be read.</exception>
    public S3Download(S3Bucket bucket, string key, long offset, long length, string? version = null)
    {
        (this.bucket, this.key, retry) = (bucket, key, new S3Retry(bucket, bucket.Timeouts));
        (received, end, this.version) = (offset, offset + length, version);
        connection = retry.SendAsync(attempt => ConnectAsync(attempt.Token)).Block();
        GetObjectResponse response = connection.Response;
        this.version ??= response.ETag;
        // A chunked response states its length only in Content-Range: "bytes FIRST-LAST/SIZE".
        if (ContentRangeHeaderValue.TryParse(response.ContentRange, out var range) && range.To is { } last)
        {
            end = last + 1;
        }
        else if (response.ContentLength >= 0)
        {
            end = offset + response.ContentLength;
        }
    }

    public override int Read(Span<byte> buffer)
    {
        if (unread.IsEmpty && received < end)
        {
            (connection, unread) = retry.SendAsync(attempt => ReceiveAsync(attempt.Token)).Block();
            received += unread.Length;
        }

        int count = Math.Min(buffer.Length, unread.Length);
        unread.Span[..count].CopyTo(buffer);
        unread = unread[count..];
        return count;
    }

    protected override void Dispose(bool disposing)
    {
        unread = default;
        if (disposing) Interlocked.Exchange(ref connection, null)?.Dispose();
        base.Dispose(disposing);
    }

    private async Task<Connection> ConnectAsync(CancellationToken token) => new(await bucket.Client.GetObjectAsync(
        new GetObjectRequest { BucketName = bucket.Name, Key = key, ByteRange = new ByteRange(received, end - 1), EtagToMatch = version },
        token).ConfigureAwait(false));

    // The attempt owns the connection and hands it back only with data, so an abandoned attempt cannot disturb its successor.
    private async Task<(Connection, Memory<byte>)> ReceiveAsync(CancellationToken token)
    {
        token.ThrowIfCancellationRequested();
        Connection own = Interlocked.Exchange(ref connection, null) ?? await ConnectAsync(token).ConfigureAwait(false);
        try
        {
            int count = await own.Response.ResponseStream.ReadAsync(own.Buffer, token).ConfigureAwait(false);
            return count > 0 ? (own, own.Buffer.AsMemory(0, count)) : throw new IOException($"the download of {key} was cut short");
        }
        catch
        {
            own.Dispose();
            throw;
        }
    }

    private sealed class Connection(GetObjectResponse response) : IDisposable
    {
        public GetObjectResponse Response => response;

        public byte[] Buffer { get; } = ArrayPool<byte>.Shared.Rent(BufferBytes);

        public void Dispose()
        {
            response.Dispose();
            ArrayPool<byte>.Shared.Return(Buffer);
        }
    }
}
