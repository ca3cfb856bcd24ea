using Grpc.Core;

namespace Skein.ParameterServer.Control;

/// <content>The stream to the coordinator, and its errors.</content>
internal sealed partial class CoordinatorClient
{
    private async Task ReceiveAsync()
    {
        string? lost = $"the coordinator at {address} was lost";
        try
        {
            while (await stream.ResponseStream.MoveNext(CancellationToken.None).ConfigureAwait(false))
            {
                Show(ControlMessages.FromMessage(stream.ResponseStream.Current));
                if (view.HasEnded) await SayAsync(new Protocol.MemberMessage { EndReceived = new() }).ConfigureAwait(false);
            }
        }
        catch (RpcException error) when (error.StatusCode == StatusCode.FailedPrecondition)
        {
            lost = error.Status.Detail;
        }
        catch (Exception error) when (error is RpcException or ObjectDisposedException or OperationCanceledException)
        {
            // The words above say it; the details of HTTP/2 would not help.
        }

        if (!leaving) Show(view with { Failure = lost });
    }

    private async Task BeatAsync()
    {
        using var timer = new PeriodicTimer(HeartbeatPeriod);
        var heartbeat = new Protocol.MemberMessage { Heartbeat = new Protocol.Heartbeat() };
        try
        {
            while (await timer.WaitForNextTickAsync(lifetime.Token).ConfigureAwait(false) && !leaving)
            {
                heartbeat.Heartbeat.HasProgressed = Interlocked.Exchange(ref hasProgressed, false);
                if (!await SayAsync(heartbeat).ConfigureAwait(false)) return;
            }
        }
        catch (OperationCanceledException)
        {
            // This member leaves.
        }
    }

    /// <returns>Whether there still is a coordinator to say it to.</returns>
    private async Task<bool> SayAsync(Protocol.MemberMessage message)
    {
        await writing.WaitAsync(lifetime.Token).ConfigureAwait(false);
        try
        {
            await stream.RequestStream.WriteAsync(message, lifetime.Token).ConfigureAwait(false);
            return true;
        }
        catch (Exception error) when (error is RpcException or InvalidOperationException or IOException or HttpRequestException)
        {
            // gRPC does not wrap the error of a connection that closes during a write.
            return false;
        }
        finally
        {
            writing.Release();
        }
    }

    /// <summary>Ends this side of the stream, and returns when the coordinator has read all of it and ended its side.</summary>
    private async Task CloseInOrderAsync()
    {
        await writing.WaitAsync(lifetime.Token).ConfigureAwait(false);
        try
        {
            await stream.RequestStream.CompleteAsync().ConfigureAwait(false);
        }
        finally
        {
            writing.Release();
        }

        await receiving.ConfigureAwait(false);
    }

    private async Task<TReply> CallAsync<TRequest, TReply>(
        Func<TRequest, CallOptions, AsyncUnaryCall<TReply>> call, TRequest request, CancellationToken cancellationToken)
    {
        using var either = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken, lifetime.Token);
        if (JobEnded.IsCancellationRequested) await either.CancelAsync().ConfigureAwait(false);
        // A cancelled worker fails the job by leaving after its last sum, whose reply may still be on its way to the others.
        using CancellationTokenRegistration ending = JobEnded.Register(() => either.CancelAfter(LateReplyTimeout));
        try
        {
            using AsyncUnaryCall<TReply> running = call(request, new CallOptions(headers, cancellationToken: either.Token));
            return await running.ResponseAsync.ConfigureAwait(false);
        }
        catch (RpcException error)
        {
            cancellationToken.ThrowIfCancellationRequested();
            ObjectDisposedException.ThrowIf(lifetime.IsCancellationRequested, this);
            throw ControlChannel.Explain(
                error, view.Failure ?? (view.Finished ? "the job has finished" : $"the coordinator at {address} was lost"));
        }
    }

    // The first failure is the cause, and a job that has ended stays as it is.
    private void Show(JobView next)
    {
        lock (gate)
        {
            if (view.HasEnded) return;
            view = next;
            changed.Set();
        }

        // Callbacks run on threads of their own: what they do must not keep this one from hearing the coordinator.
        if (next.HasEnded) _ = ended.CancelAsync();
    }
}
