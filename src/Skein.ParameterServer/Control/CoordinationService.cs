using System.Threading.Channels;
using Google.Protobuf;
using Grpc.Core;
using Skein.Collectives.Connections;
using Skein.Core.Work;

namespace Skein.ParameterServer.Control;

/// <summary>
/// The calls that the coordinator answers to members. A refusal has the status FailedPrecondition and its reason as detail.
/// </summary>
internal sealed class CoordinationService(CoordinatorState state) : Protocol.Coordination.CoordinationBase
{
    /// <summary>The metadata of a worker's call that holds its token.</summary>
    public const string TokenHeader = "skein-token-bin";

    // A connected process may take this long to say who it is.
    private static readonly TimeSpan RegistrationTimeout = TimeSpan.FromSeconds(10);

    private static readonly TimeSpan AcknowledgementTimeout = TimeSpan.FromSeconds(2);

    public override async Task Join(
        IAsyncStreamReader<Protocol.MemberMessage> requestStream, IServerStreamWriter<Protocol.JobView> responseStream,
        ServerCallContext context)
    {
        Registration registration = await ReadRegistrationAsync(requestStream, context.CancellationToken).ConfigureAwait(false);
        (Member member, ChannelReader<JobView> views) = await GuardAsync(() => state.RegisterAsync(registration)).ConfigureAwait(false);
        using var end = CancellationTokenSource.CreateLinkedTokenSource(context.CancellationToken);
        var endReceived = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Task listening = ListenAsync(member, requestStream, endReceived, end.Token);
        try
        {
            await foreach (JobView view in views.ReadAllAsync(end.Token).ConfigureAwait(false))
            {
                await responseStream.WriteAsync(ControlMessages.ToMessage(view, member), end.Token).ConfigureAwait(false);
            }

            // Closing the connection can discard a view that the member has not read yet, and the last one says how the job ended.
            await Task.WhenAny(listening, endReceived.Task, Task.Delay(AcknowledgementTimeout, end.Token)).ConfigureAwait(false);
        }
        catch (ParameterServerException lost)
        {
            throw Refusal(lost);
        }
        catch (Exception error) when (error is OperationCanceledException or IOException or InvalidOperationException)
        {
            // The connection is gone, which the listening side notices as well.
        }
        finally
        {
            await end.CancelAsync().ConfigureAwait(false);
            await listening.ConfigureAwait(false);
        }
    }

    public override Task<Protocol.SumReply> Sum(Protocol.SumRequest request, ServerCallContext context) => GuardAsync(async () =>
    {
        Identify(request.Worker, context);
        SumResult result = await state.SumAsync(
            request.Name, request.Worker, [.. request.Values], request.KeepsJobOpen, context.CancellationToken).ConfigureAwait(false);
        return new Protocol.SumReply { Sums = { result.Sums }, Workers = { result.Workers } };
    });

    public override Task<Protocol.TakeChunkReply> TakeChunk(Protocol.TakeChunkRequest request, ServerCallContext context) =>
        GuardAsync(() =>
        {
            Identify(request.Worker, context);
            var asked = new ChunkRequest(request.Step, request.FirstUnfinished, request.WantsMeeting);
            ChunkGrant grant = state.TakeChunk(request.Worker, request.Fit, request.IsPinned, asked, request.Count);
            return Task.FromResult(new Protocol.TakeChunkReply
            {
                Chunk = grant.Chunk,
                MeetingStep = grant.BarrierStep,
                Next = { grant.Next },
                Held = { grant.Held },
            });
        });

    public override Task<Protocol.AdoptChunksReply> AdoptChunks(Protocol.AdoptChunksRequest request, ServerCallContext context) =>
        GuardAsync(() =>
        {
            Identify(request.Worker, context);
            (long[] chunks, bool hasMore) = state.AdoptChunks(request.Worker, request.BeforeStep);
            return Task.FromResult(new Protocol.AdoptChunksReply { Chunks = { chunks }, HasMore = hasMore });
        });

    public override Task<Protocol.AdmissionReply> AwaitAdmission(Protocol.AdmissionRequest request, ServerCallContext context) =>
        GuardAsync(async () =>
        {
            Identify(request.Worker, context);
            Admission admission = await state.AwaitAdmissionAsync(request.Worker, context.CancellationToken).ConfigureAwait(false);
            return new Protocol.AdmissionReply { Step = admission.Step, MissedSums = admission.MissedSums };
        });

    public override Task<Protocol.KeepReply> Keep(Protocol.KeepRequest request, ServerCallContext context) => GuardAsync(() =>
    {
        Identify(request.Worker, context);
        state.Keep(request.Worker, request.Name, request.Value);
        return Task.FromResult(new Protocol.KeepReply());
    });

    public override Task<Protocol.FetchReply> Fetch(Protocol.FetchRequest request, ServerCallContext context) => GuardAsync(async () =>
    {
        Identify(request.Worker, context);
        ByteString value = await state.FetchAsync(request.Worker, request.Name, context.CancellationToken).ConfigureAwait(false);
        return new Protocol.FetchReply { Value = value };
    });

    // Whoever has the job's secret could else act for any worker.
    private void Identify(int worker, ServerCallContext context)
    {
        byte[]? told = context.RequestHeaders.GetValueBytes(TokenHeader);
        state.Identify(worker, told is null ? Guid.Empty : ControlMessages.ToToken(ByteString.CopyFrom(told)));
    }

    private static async Task<Registration> ReadRegistrationAsync(
        IAsyncStreamReader<Protocol.MemberMessage> messages, CancellationToken cancellationToken)
    {
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(RegistrationTimeout);
        try
        {
            return await messages.MoveNext(limit.Token).ConfigureAwait(false) && messages.Current.Register is { } registration
                ? ControlMessages.FromMessage(registration)
                : throw new InvalidDataException("a worker or server must register with the coordinator before sending other messages");
        }
        catch (InvalidDataException error)
        {
            throw new RpcException(new Status(StatusCode.InvalidArgument, error.Message));
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            throw new RpcException(new Status(
                StatusCode.DeadlineExceeded,
                    $"the coordinator timed out after {RegistrationTimeout.TotalSeconds:0} s waiting for a worker or server to register"));
        }
    }

    /// <summary>Hears a member until it leaves, is gone, or <paramref name="cancellationToken"/> ends it.</summary>
    private async Task ListenAsync(
        Member member, IAsyncStreamReader<Protocol.MemberMessage> messages, TaskCompletionSource endReceived,
        CancellationToken cancellationToken)
    {
        try
        {
            while (await messages.MoveNext(cancellationToken).ConfigureAwait(false))
            {
                state.Hear(member);
                switch (messages.Current.ContentCase)
                {
                    case Protocol.MemberMessage.ContentOneofCase.Heartbeat when messages.Current.Heartbeat.HasProgressed:
                        state.RecordProgress();
                        break;
                    case Protocol.MemberMessage.ContentOneofCase.Leave:
                        state.Leave(member);
                        return;
                    case Protocol.MemberMessage.ContentOneofCase.EndReceived:
                        endReceived.TrySetResult();
                        break;
                    case Protocol.MemberMessage.ContentOneofCase.Failed:
                        state.Fail(member, messages.Current.Failed.Message);
                        break;
                    case Protocol.MemberMessage.ContentOneofCase.Leaving:
                        string reason = LeavingReason.Clean(messages.Current.Leaving.Reason);
                        member.LeavingReason = reason.Length == 0 ? null : reason;
                        break;
                }
            }
        }
        catch (Exception error) when (error is OperationCanceledException or IOException or InvalidOperationException or RpcException)
        {
            // Whatever ended it, the member has not left, and is lost below.
        }

        state.Lose(
            member,
            member.LeavingReason is { } known
                ? $"it left after an error: {known}"
                : "its connection closed (the process died or was killed)");
    }

    private static async Task<T> GuardAsync<T>(Func<Task<T>> call)
    {
        try
        {
            return await call().ConfigureAwait(false);
        }
        catch (ParameterServerException error)
        {
            throw Refusal(error);
        }
    }

    private static RpcException Refusal(ParameterServerException error) => new(new Status(StatusCode.FailedPrecondition, error.Message));
}
