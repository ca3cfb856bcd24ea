using Google.Protobuf;
using Grpc.Core;
using static Skein.Federated.Devices.Protocol.UpdateReply.Types;

namespace Skein.Federated.Devices.Client;

// Sends answers and updates in pieces, one for each request, because proxies limit a request's size. A piece is a stream of parts.
internal sealed partial class CoordinatorConnection
{
    /// <summary>The most content of a request. With its framing, it is below the 1 MB that nginx allows by default.</summary>
    public const int PieceBytes = 15 * PartBytes;

    private const int PartBytes = 64 << 10;

    /// <summary>Delivers the answer to a query, and returns false if the query is closed.</summary>
    public async Task<bool> AnswerAsync(int round, byte[] answer, CancellationToken cancellationToken)
    {
        Outcome outcome = Outcome.Incomplete;
        for (int start = 0; start < answer.Length && outcome == Outcome.Incomplete; start += PieceBytes)
        {
            int end = Math.Min(answer.Length, start + PieceBytes);
            outcome = await channel.AskAsync(limit => SendAsync(start, end, limit), cancellationToken).ConfigureAwait(false);
        }

        return outcome == Outcome.Accepted;

        async Task<Outcome> SendAsync(int start, int end, CancellationToken limit)
        {
            IEnumerable<AnswerPart> parts = answer[start..end].Chunk(PartBytes).Select(content => new AnswerPart
            {
                Round = round,
                Content = UnsafeByteOperations.UnsafeWrap(content),
                Piece = start / PieceBytes,
                HasMore = end < answer.Length,
            });
            using AsyncClientStreamingCall<AnswerPart, UpdateReply> call = calls.Answer(Headers, cancellationToken: limit);
            await WriteAsync(call, parts, limit).ConfigureAwait(false);
            return (await call.ResponseAsync.ConfigureAwait(false)).Outcome;
        }
    }

    /// <summary>Delivers an update, and returns true once the coordinator has stored it; false if its round is over.</summary>
    public Task<bool> DeliverAsync(Update update, FileStream change, CancellationToken cancellationToken)
    {
        long start = change.Position;
        return channel.AskAsync(AttemptAsync, cancellationToken);

        async Task<bool> AttemptAsync(CancellationToken limit)
        {
            UpdateReply reply = await calls.AnnounceAsync(update, Headers, Deadline, limit).ResponseAsync.ConfigureAwait(false);
            for (long sent = -1; reply.Outcome == Outcome.Incomplete && reply.Offset > sent;)
            {
                bool continues = sent >= 0;
                sent = reply.Offset;
                try
                {
                    reply = await UploadAsync(sent, sent + PieceBytes, limit).ConfigureAwait(false);
                }
                catch (RpcException error) when (continues && error.StatusCode == StatusCode.Aborted)
                {
                    // A load balancer spreads the requests over servers, which do not share unfinished uploads.
                    reply = await UploadAsync(0, update.Bytes, limit).ConfigureAwait(false);
                }
            }

            return reply.Outcome == Outcome.Accepted;
        }

        async Task<UpdateReply> UploadAsync(long offset, long end, CancellationToken limit)
        {
            change.Position = start + offset;
            var first = new UploadPart { Update = update, Offset = offset };
            using AsyncClientStreamingCall<UploadPart, UpdateReply> call = calls.Upload(Headers, cancellationToken: limit);
            await WriteAsync(call, ReadParts(first, change, Math.Min(change.Length, start + end)), limit).ConfigureAwait(false);
            return await call.ResponseAsync.ConfigureAwait(false);
        }
    }

    private static IEnumerable<UploadPart> ReadParts(UploadPart part, FileStream change, long end)
    {
        var buffer = new byte[PartBytes];
        do
        {
            part.Content = ByteString.CopyFrom(buffer, 0, change.ReadAtLeast(buffer, PartBytes, throwOnEndOfStream: false));
            yield return part;
            part = new UploadPart();
        }
        while (change.Position < end);
    }

    private async Task WriteAsync<T>(
        AsyncClientStreamingCall<T, UpdateReply> call, IEnumerable<T> parts, CancellationToken cancellationToken)
    {
        foreach (T part in parts)
        {
            if (!await TryAsync(() => call.RequestStream.WriteAsync(part, cancellationToken)).ConfigureAwait(false)) return;
            channel.NoteProgress();
        }

        await TryAsync(call.RequestStream.CompleteAsync).ConfigureAwait(false);

        static async Task<bool> TryAsync(Func<Task> write)
        {
            try
            {
                await write().ConfigureAwait(false);
                return true;
            }
            catch (Exception error) when (error is InvalidOperationException or IOException or HttpRequestException)
            {
                // The coordinator replied before the last part, or the connection closed. The call's response gives the reason.
                return false;
            }
        }
    }
}
