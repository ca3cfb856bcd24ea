using Grpc.Core;
using Skein.Core.Work;

namespace Skein.ParameterServer.Control;

/// <content>The calls to a fit's <see cref="ChunkQueue"/>.</content>
internal sealed partial class CoordinatorClient
{
    /// <inheritdoc cref="CoordinatorState.TakeChunk"/>
    internal async Task<ChunkGrant> TakeChunkAsync(int fit, bool isPinned, ChunkRequest asked, int count)
    {
        var request = new Protocol.TakeChunkRequest
        {
            Worker = Id,
            Fit = fit,
            IsPinned = isPinned,
            Step = asked.Step,
            FirstUnfinished = asked.FirstUnfinished,
            WantsMeeting = asked.WantsBarrier,
            Count = count,
        };
        Protocol.TakeChunkReply reply = await CallAsync(calls.TakeChunkAsync, request, CancellationToken.None).ConfigureAwait(false);
        return new ChunkGrant(reply.Chunk, reply.MeetingStep, [.. reply.Next], [.. reply.Held]);
    }

    /// <summary>Returns a fit's progress, even if the job has failed; null if the coordinator does not answer promptly.</summary>
    internal async Task<ChunkGrant?> FindProgressAsync(int fit)
    {
        var request = new Protocol.TakeChunkRequest { Worker = Id, Fit = fit, Count = 0 };
        using var limit = new CancellationTokenSource(LateReplyTimeout);
        try
        {
            using AsyncUnaryCall<Protocol.TakeChunkReply> call = calls.TakeChunkAsync(request, headers, cancellationToken: limit.Token);
            Protocol.TakeChunkReply reply = await call.ResponseAsync.ConfigureAwait(false);
            return new ChunkGrant(reply.Chunk, reply.MeetingStep, [.. reply.Next], [.. reply.Held]);
        }
        catch (RpcException)
        {
            return null;
        }
    }

    /// <inheritdoc cref="ChunkQueue.Adopt"/>
    internal async Task<(long[] Chunks, bool HasMore)> AdoptChunksAsync(long step)
    {
        var request = new Protocol.AdoptChunksRequest { Worker = Id, BeforeStep = step };
        Protocol.AdoptChunksReply reply = await CallAsync(calls.AdoptChunksAsync, request, CancellationToken.None).ConfigureAwait(false);
        return ([.. reply.Chunks], reply.HasMore);
    }

    /// <inheritdoc cref="CoordinatorState.AwaitAdmissionAsync"/>
    internal async Task<Admission> AwaitAdmissionAsync()
    {
        var request = new Protocol.AdmissionRequest { Worker = Id };
        Protocol.AdmissionReply reply = await CallAsync(calls.AwaitAdmissionAsync, request, CancellationToken.None).ConfigureAwait(false);
        return new Admission(reply.Step, reply.MissedSums);
    }
}
