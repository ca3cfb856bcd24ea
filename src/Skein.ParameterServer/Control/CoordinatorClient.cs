using System.Diagnostics;
using Google.Protobuf;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.ParameterServer.Control;

/// <summary>
/// A worker's or server's connection to the job's <see cref="Coordinator"/>. It sends a heartbeat every second and receives job updates.
/// Disposing it without leaving first counts as a failure. Thread-safe.
/// </summary>
internal sealed partial class CoordinatorClient : IAsyncDisposable
{
    /// <summary>The environment variable that names a job's coordinator, as HOST:PORT.</summary>
    public const string AddressVariable = "SKEIN_COORDINATOR";

    /// <summary>
    /// The key that a worker sets on the coordinator to signal that it is being preempted, so that all workers save a checkpoint. Any
    /// worker may set it, whereas only worker 0 may set other keys.
    /// </summary>
    public const string Preemption = "preemption";

    private static readonly TimeSpan HeartbeatPeriod = TimeSpan.FromSeconds(1);

    // A member that leaves or fails waits this long for the coordinator to hear it.
    private static readonly TimeSpan GoodbyeTimeout = TimeSpan.FromSeconds(5);

    // A call's reply and the job's end travel on different streams, so the reply may come a little later.
    private static readonly TimeSpan LateReplyTimeout = TimeSpan.FromSeconds(2);

    private readonly string address;
    private readonly JobSecret secret;
    private readonly GrpcChannel channel;
    private readonly Protocol.Coordination.CoordinationClient calls;
    private readonly AsyncDuplexStreamingCall<Protocol.MemberMessage, Protocol.JobView> stream;
    private readonly CancellationTokenSource lifetime;
    private readonly CancellationTokenSource ended = new();
    private readonly SemaphoreSlim writing = new(1);
    private readonly Lock gate = new();
    private readonly Metadata headers;
    private readonly Task receiving;
    private readonly Task beating;
    private readonly Signal changed = new();
    private volatile JobView view;
    private volatile bool leaving;
    private volatile bool hasReason;
    private bool hasProgressed;

    private CoordinatorClient(
        string address, JobSecret secret, GrpcChannel channel, Protocol.Coordination.CoordinationClient calls,
        AsyncDuplexStreamingCall<Protocol.MemberMessage, Protocol.JobView> stream, CancellationTokenSource lifetime)
    {
        this.address = address;
        this.secret = secret;
        this.channel = channel;
        this.calls = calls;
        this.stream = stream;
        this.lifetime = lifetime;
        Id = stream.ResponseStream.Current.Member;
        Token = ControlMessages.ToToken(stream.ResponseStream.Current.Token);
        headers = new Metadata { { CoordinationService.TokenHeader, Token.ToByteArray() } };
        view = ControlMessages.FromMessage(stream.ResponseStream.Current);
        JobEnded = ended.Token;
        if (view.HasEnded) ended.Cancel();
        receiving = Task.Run(ReceiveAsync);
        beating = Task.Run(BeatAsync);
    }

    /// <summary>This member's id: a worker's rank, or a server's number in the order of registration.</summary>
    public int Id { get; }

    /// <summary>Proves to the job's servers that a stream is this member's.</summary>
    internal Guid Token { get; }

    /// <summary>Whether extra workers may still join after this worker's sums.</summary>
    internal bool KeepsJobOpen { get; set; }

    /// <summary>The latest job state received from the coordinator.</summary>
    public JobView View => view;

    /// <summary>
    /// A token that is cancelled when the job finishes or fails, or the coordinator is lost; see <see cref="View"/> for which.
    /// </summary>
    public CancellationToken JobEnded { get; }

    /// <summary>Registers this process with its job's coordinator, which may start later.</summary>
    /// <param name="host">The coordinator's host.</param>
    /// <param name="port">Its port.</param>
    /// <param name="secret">The job's secret.</param>
    /// <param name="registration">The role of this process: worker or server.</param>
    /// <param name="timeout">How long to wait for the coordinator.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="JobAuthenticationException">The secrets differ.</exception>
    /// <exception cref="RendezvousException">The coordinator was not reached in time.</exception>
    /// <exception cref="ParameterServerException">The job has no free slot for this process, or has ended.</exception>
    public static async Task<CoordinatorClient> JoinAsync(
        string host, int port, JobSecret secret, Registration registration, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        string address = AuthenticatedConnection.Name(host, port);
        GrpcChannel channel = ControlChannel.Open(host, port, secret, timeout);
        var lifetime = new CancellationTokenSource();
        try
        {
            var calls = new Protocol.Coordination.CoordinationClient(channel);
            var stream = calls.Join(cancellationToken: lifetime.Token);

            // Connecting has its own limit, so that this one only counts when the coordinator accepts but says nothing.
            using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            limit.CancelAfter(timeout + AuthenticatedConnection.HandshakeTimeout);
            await using (limit.Token.Register(lifetime.Cancel).ConfigureAwait(false))
            {
                try
                {
                    var register = new Protocol.MemberMessage { Register = ControlMessages.ToMessage(registration) };
                    await stream.RequestStream.WriteAsync(register, CancellationToken.None).ConfigureAwait(false);
                }
                catch (Exception error) when (error is RpcException or IOException or HttpRequestException)
                {
                    // The read that follows says why.
                }

                if (!await stream.ResponseStream.MoveNext(CancellationToken.None).ConfigureAwait(false))
                {
                    throw new ParameterServerException(
                        $"the coordinator at {address} closed the connection without answering the registration");
                }
            }

            return new CoordinatorClient(address, secret, channel, calls, stream, lifetime);
        }
        catch (Exception error)
        {
            channel.Dispose();
            lifetime.Dispose();
            if (error is not RpcException failed) throw;
            cancellationToken.ThrowIfCancellationRequested();
            if (failed.StatusCode == StatusCode.Cancelled)
            {
                throw new RendezvousException(
                    $"waited {timeout.TotalSeconds:0.###} s for the coordinator at {address} to answer the registration", failed);
            }

            throw ControlChannel.Explain(failed, $"the coordinator at {address} could not be reached: {failed.Status.Detail}");
        }
    }

    /// <summary>Waits until the job state satisfies <paramref name="condition"/>.</summary>
    /// <param name="condition">Is asked after every change.</param>
    /// <param name="what">A description of the awaited event, for the timeout message.</param>
    /// <param name="timeout">How long to wait.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="ParameterServerException">The job failed, or the wait ran out.</exception>
    public async Task<JobView> WaitForAsync(
        Func<JobView, bool> condition, string what, TimeSpan timeout, CancellationToken cancellationToken = default)
    {
        long started = Stopwatch.GetTimestamp();
        while (true)
        {
            Task change;
            JobView current;
            lock (gate)
            {
                change = changed.Next;
                current = view;
            }

            if (current.Failure is { } failure) throw new ParameterServerException(failure);
            if (condition(current)) return current;
            if (current.Finished) throw new ParameterServerException($"the job finished while this process was waiting for {what}");
            TimeSpan left = timeout - Stopwatch.GetElapsedTime(started);
            try
            {
                await change.WaitAsync(left > TimeSpan.Zero ? left : TimeSpan.Zero, cancellationToken).ConfigureAwait(false);
            }
            catch (TimeoutException error)
            {
                throw new ParameterServerException(
                    $"waited {timeout.TotalSeconds:0.###} s for {what}; see the logs of the other workers and servers, or raise "
                    + "SKEIN_TIMEOUT_SECONDS",
                    error);
            }
        }
    }

    /// <summary>
    /// Sums the values that all workers contribute under <paramref name="name"/>, waiting for every worker. Workers only.
    /// </summary>
    /// <exception cref="ParameterServerException">The job failed, the workers disagree, or one did not contribute in time.</exception>
    public async Task<SumResult> SumAsync(string name, ReadOnlyMemory<double> values, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.SumRequest { Name = name, Worker = Id, KeepsJobOpen = KeepsJobOpen };
        foreach (double value in values.Span) request.Values.Add(value);
        Protocol.SumReply reply = await CallAsync(calls.SumAsync, request, cancellationToken).ConfigureAwait(false);
        if (!reply.Workers.Contains(Id)) throw new ParameterServerException(view.Failure ?? $"worker {Id} is no longer part of the job");
        return new SumResult([.. reply.Sums], [.. reply.Workers]);
    }

    /// <summary>Fails this member's waits at once, even if the coordinator does not answer. The job is not told.</summary>
    internal void Abandon(string reason) => Show(view with { Failure = reason });

    /// <summary>Makes the next heartbeat restart the timeouts of the workers that wait for this one.</summary>
    internal void ReportProgress() => Volatile.Write(ref hasProgressed, true);

    /// <summary>Stores a shared value on the coordinator, for other workers to read until the job ends. Worker 0 only.</summary>
    /// <param name="name">The value's name. An existing value of that name is replaced.</param>
    /// <param name="value">At most <see cref="ControlService.MaximumMessageLength"/> bytes, less some hundred for the name.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="ParameterServerException">The job failed, or this is another worker.</exception>
    public Task KeepAsync(string name, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.KeepRequest { Worker = Id, Name = name, Value = ByteString.CopyFrom(value.Span) };
        return CallAsync(calls.KeepAsync, request, cancellationToken);
    }

    /// <summary>Waits for and returns the shared value that worker 0 stores under <paramref name="name"/>.</summary>
    /// <exception cref="ParameterServerException">The job failed, or worker 0 did not set the value in time.</exception>
    public async Task<ReadOnlyMemory<byte>> FetchAsync(string name, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.FetchRequest { Worker = Id, Name = name };
        Protocol.FetchReply reply = await CallAsync(calls.FetchAsync, request, cancellationToken).ConfigureAwait(false);
        return reply.Value.Memory;
    }

    /// <summary>Tells the coordinator that this process has finished successfully. Waits at most 5 s for the acknowledgement.</summary>
    public async Task LeaveAsync()
    {
        leaving = true;
        if (!await SayAsync(new Protocol.MemberMessage { Leave = new Protocol.Leave() }).ConfigureAwait(false)) return;
        await Task.WhenAny(receiving, Task.Delay(GoodbyeTimeout)).ConfigureAwait(false);
    }

    /// <summary>Fails the whole job because of an error in this process. Waits at most 5 s for the acknowledgement.</summary>
    /// <param name="message">The reason, which all workers and servers receive with this process's name.</param>
    public async Task FailAsync(string message)
    {
        if (!await SayAsync(new Protocol.MemberMessage { Failed = new Protocol.Failed { Message = message } }).ConfigureAwait(false))
        {
            return;
        }

        await Task.Delay(GoodbyeTimeout, JobEnded).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
    }

    /// <summary>
    /// Records why this process may soon disconnect, so that the failure message includes the error's type and first line. Pass null to
    /// clear it. Waits at most 5 s for the message to be sent.
    /// </summary>
    public async Task ExplainLeavingAsync(Exception? error)
    {
        hasReason = error is not null;
        var leaving = new Protocol.Leaving { Reason = error is null ? "" : LeavingReason.Of(error, secret) };
        await Task.WhenAny(SayAsync(new Protocol.MemberMessage { Leaving = leaving }), Task.Delay(GoodbyeTimeout)).ConfigureAwait(false);
    }

    /// <summary>Closes the connection. After <see cref="ExplainLeavingAsync"/>, it waits at most 5 s for the reason to be read.</summary>
    public async ValueTask DisposeAsync()
    {
        if (lifetime.IsCancellationRequested) return;
        leaving = true;
        // Cancelling resets the stream, and the coordinator then discards the messages that it has not read yet.
        Task closing = hasReason ? CloseInOrderAsync() : Task.CompletedTask;
        await closing.WaitAsync(GoodbyeTimeout).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        await lifetime.CancelAsync().ConfigureAwait(false);
        await closing.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        await Task.WhenAll(receiving, beating).ConfigureAwait(false);
        stream.Dispose();
        channel.Dispose();
        lifetime.Dispose();
        writing.Dispose();
    }
}
