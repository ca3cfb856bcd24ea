using Skein.ParameterServer.Client;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Staleness;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// The state machine of one parameter-server shard, which holds a slice of the model. Workers push gradients to it and pull parameters from
/// it. One thread calls it, so it needs no locks. Shards do not communicate with each other.
/// </summary>
/// <remarks>
/// Each worker has a clock, which is its number of pushes. A push goes through these steps:
/// <list type="number">
/// <item>An invalid push is refused. A duplicate, as after a reconnection, is acknowledged but not applied again.</item>
/// <item>Unless training is synchronous, the gradient is corrected for its staleness.</item>
/// <item>If this shard is a primary with a backup, the push is forwarded to the backup, which runs this same class.</item>
/// <item>The push is added to the current optimizer step. A synchronous step runs once every worker has pushed.</item>
/// <item>The push is acknowledged, and the waiting pulls that the consistency model now allows are answered.</item>
/// </list>
/// In asynchronous training, a push is either an optimizer step by itself, or a "partial batch" (<see cref="MessageFlags.PartOfBatch"/>):
/// the shard then sums several pushes into one global batch, and steps once with their weighted mean.
/// </remarks>
internal sealed class ShardProtocol : IDisposable
{
    private readonly JobSettings settings;
    private readonly Consistency consistency;
    private readonly StalenessWeighting weighting;
    private readonly ClockTable clocks = new();
    private readonly HashSet<int> departedWorkers = [];
    private readonly AppliedChunks appliedChunks = new();
    private readonly ShardAnswers answers = new();
    private readonly ShardPulls pulls;
    // These five are created by the first Open message, which brings the layout of the parameters.
    private StagingPool? pool;
    private ShardModel? model;
    private ShardGradients? gradients;
    private SynchronousStep? synchronousStep;
    private AsynchronousStep? asynchronousStep;

    private string? divergenceMessage;

    public ShardProtocol(JobSettings settings, int shard)
    {
        this.settings = settings;
        consistency = Consistency.Parse(settings.Consistency);
        weighting = StalenessWeighting.Parse(settings.StalenessWeighting);
        for (int worker = 0; worker < settings.Workers; worker++) clocks.Set(worker, 0);
        Counts = new ShardCounts(shard);
        pulls = new ShardPulls(settings, consistency, clocks, Counts, answers);
    }

    public ShardCounts Counts { get; }

    public ShardLayout Layout => (model
        ?? throw new InvalidOperationException("the server shard is not initialized: no worker has sent the parameter layout yet")).Layout;

    /// <inheritdoc cref="ShardAnswers.Replica"/>
    public ReplicaLink? Replica
    {
        get => answers.Replica;
        set => answers.Replica = value;
    }

    /// <summary>Handles one message from a worker, or from the primary if this shard is a backup.</summary>
    public void Process(ShardRequest request)
    {
        if (request.Header.Kind != MessageKind.Open && model is null)
        {
            request.Peer.Refuse(request.Header, "the server shard is not initialized: no worker has sent the parameter layout yet");
            return;
        }

        switch (request.Header.Kind)
        {
            case MessageKind.Open:
                HandleOpen(request);
                break;
            case MessageKind.Initialize:
                HandleInitialize(request, request.Push!);
                break;
            case MessageKind.Push:
                HandlePush(request, request.Push!);
                break;
            case MessageKind.PushNorm:
                HandlePushNorm(request);
                break;
            case MessageKind.Pull or MessageKind.PullNorm:
                pulls.Add(request);
                break;
            case MessageKind.PullRows:
                pulls.ServeRows(request, model!);
                break;
            case MessageKind.PullState or MessageKind.PushState or MessageKind.SetRules:
                HandleStateTransfer(request);
                break;
            case MessageKind.Return:
                HandleReturn(request);
                break;
            default:
                // Only Leave remains, because the connection has refused all other kinds.
                HandleLeave(request);
                break;
        }

        ServePulls();
    }

    /// <inheritdoc cref="ShardAnswers.Replicated"/>
    public void Replicated(long sequence) => answers.Replicated(sequence);

    /// <summary>Removes a lost worker, so that steps and pulls no longer wait for it.</summary>
    public void Remove(int worker)
    {
        if (!clocks.Remove(worker)) return;
        CompleteStepIfReady();
        ServePulls();
    }

    /// <inheritdoc cref="ShardPulls.Forget"/>
    public void Forget(ShardConnection peer) => pulls.Forget(peer);

    /// <inheritdoc cref="ShardPulls.Expire"/>
    public void ExpirePulls() => pulls.Expire(model is { Initialized: true });

    public ShardStatistics Statistics(long generation, long received, long sent) =>
        Counts.Snapshot(generation, model?.Version ?? 0, model?.StoredRows ?? 0, received, sent);

    public void Dispose()
    {
        synchronousStep?.Dispose();
        asynchronousStep?.Dispose();
        model?.Dispose();
        pool?.Dispose();
    }

    private void HandlePush(ShardRequest request, StagedPush push)
    {
        MessageHeader header = request.Header;
        if (FindRejectionReason(request, push) is { } reason)
        {
            push.Release();
            Counts.Rejected++;
            request.Peer.Refuse(header, reason);
            return;
        }

        bool isDuplicate = header.Clock < clocks.Of(request.Worker) || synchronousStep!.Has(request.Worker);
        if (isDuplicate)
        {
            push.Release();
        }
        else
        {
            // A push that the primary has forwarded is already corrected.
            if (!request.Peer.FromPrimary && !consistency.Synchronous) CorrectForStaleness(push);
            Replica?.Forward(push.Header, push: push);
            AddToStep(push);
        }

        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged, Clock = header.Clock });
    }

    /// <summary>Returns the error message for an invalid push; null for a valid one.</summary>
    private string? FindRejectionReason(ShardRequest request, StagedPush push)
    {
        if (!model!.Initialized) return $"worker {request.Worker} pushed gradients before the parameters were initialized";
        if (!push.Finite && !settings.AllowNonFinite && !request.Peer.FromPrimary)
        {
            // Divergence shows on all workers at once, and all of them get the first cause.
            return divergenceMessage ??=
                $"worker {request.Worker} {ParameterServerException.NonFinitePush} at clock {request.Header.Clock}; "
                + "the push was not applied: lower the learning rate, or check that worker's data";
        }

        // The primary has already accepted every push that it forwards.
        if (request.Peer.FromPrimary) return null;
        if (clocks.Of(request.Worker) is not { } clock)
        {
            return $"worker {request.Worker} pushed gradients, but it is no longer part of the job";
        }

        if (request.Header.Clock == clock && !synchronousStep!.ClipsAlike(push))
        {
            return $"worker {request.Worker} clips gradients differently from the others at clock {clock}: use the same limits everywhere";
        }

        return consistency.Synchronous && request.Header.Clock > clock
            ? $"worker {request.Worker} pushed gradients for clock {request.Header.Clock}, but its clock (step count) is {clock}"
            : null;
    }

    /// <summary>Applies delay compensation (DC-ASGD) to a push, and scales it down by its staleness in optimizer steps.</summary>
    private void CorrectForStaleness(StagedPush push)
    {
        MessageHeader header = push.Header;
        bool isPart = header.Flags.HasFlag(MessageFlags.PartOfBatch);
        long staleness = pulls.Staleness(header.Worker, model!);
        Counts.UpdateStaleness.Add(staleness);

        // The compensation is quadratic in the gradient and defined for a mean, so a partial batch's weight is divided out.
        float weight = isPart ? (float)header.Weight : 1;
        if (weight > 0 && pulls.Parameters(header.Worker) is { } pulled)
        {
            model!.Compensate(push, pulled, settings.DelayCompensation / weight);
        }

        double factor = weighting.Weight(isPart ? staleness / asynchronousStep!.PushesPerStep : staleness);
        // A stale partial batch gets less weight in the batch's mean gradient, and also lowers the batch's mean learning rate.
        if (isPart) gradients!.Scale(push, (float)factor);
        push.Header = header with { LearningRate = factor * header.LearningRate, Weight = factor * header.Weight };
    }

    private void AddToStep(StagedPush push)
    {
        Counts.Pushes++;
        if (consistency.Synchronous)
        {
            synchronousStep!.Add(push);
            CompleteStepIfReady();
            return;
        }

        MessageHeader header = push.Header;
        // In an elastic job, a push names its chunk of samples. Another worker may repeat a lost worker's chunk, which counts only once.
        bool isNewWork = header.Chunk < 0 || appliedChunks.Add(header.Chunk);
        if (isNewWork)
        {
            model!.BeginUpdate();
            if (header.Flags.HasFlag(MessageFlags.PartOfBatch)) asynchronousStep!.Add(push);
            else model.Apply(push, header.LearningRate);
        }

        push.Release();
        if (clocks.Contains(header.Worker)) clocks.Set(header.Worker, header.Clock + 1);
    }

    /// <summary>Runs the optimizer if the current step no longer waits for any worker.</summary>
    private void CompleteStepIfReady()
    {
        synchronousStep?.ApplyWhenComplete();
        if (clocks.Workers.Count == 0) asynchronousStep?.Complete();
    }

    private void ServePulls()
    {
        if (model is not null) pulls.Serve(model, synchronousStep!.Last);
    }

    /// <summary>Applies a synchronous step that has waited for its gradient norm over all shards, which clipping needs.</summary>
    private void HandlePushNorm(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        // The message has no payload, and uses the header's Weight field for the squared norm.
        synchronousStep!.Apply(request.Header.Clock, squaredNorm: request.Header.Weight);
        Acknowledge(request);
    }

    /// <summary>Handles a worker's first message, which describes the parameters that the worker expects on this shard.</summary>
    private void HandleOpen(ShardRequest request)
    {
        ShardLayout layout = request.Layout!;
        if (CreateOrCheckModel(layout, request.Worker) is { } error)
        {
            request.Peer.Refuse(request.Header, error);
            return;
        }

        // A worker that joins an elastic job starts at the clock of the slowest worker.
        bool isExtraWorker = settings.Elastic && request.Worker >= settings.Workers;
        if (isExtraWorker && !clocks.Contains(request.Worker) && !departedWorkers.Contains(request.Worker))
        {
            clocks.Set(request.Worker, clocks.Minimum == long.MaxValue ? 0 : clocks.Minimum);
        }

        request.Peer.Open(model!.Layout, pool!);
        Replica?.Forward(request.Header, layout.ToBytes());
        answers.Answer(request, new MessageHeader
        {
            Kind = MessageKind.Opened,
            Clock = clocks.Of(request.Worker) ?? 0,
            Flags = model.Initialized ? MessageFlags.Initialized : MessageFlags.None,
        });
    }

    /// <summary>Allocates the model for the first worker, and compares later workers' layouts with it.</summary>
    /// <returns>The error message if the worker must be refused; otherwise null.</returns>
    private string? CreateOrCheckModel(ShardLayout layout, int worker)
    {
        bool storesPulledCopies = settings.DelayCompensation > 0 && !consistency.Synchronous;
        if (storesPulledCopies && layout.DenseLength > Array.MaxLength)
        {
            return $"a server would hold {layout.DenseLength:N0} parameters, but the limit of delay compensation is {Array.MaxLength:N0}: "
                + "raise --servers, or remove --delay-compensation";
        }

        if (model is not null)
        {
            string? difference = model.Layout.Difference(layout);
            return difference is null ? null : $"worker {worker} has a different model than the job: {difference}";
        }

        try
        {
            model = new ShardModel(layout, settings.Optimizer);
        }
        catch (Exception error) when (error is OutOfMemoryException or OverflowException)
        {
            return $"worker {worker} requested storage for {layout.DenseLength} values, but the server does not have enough memory";
        }

        pool = new StagingPool(layout.DenseLength);
        gradients = new ShardGradients(layout, pool);
        synchronousStep = new SynchronousStep(model, gradients, clocks, Counts, isOnlyShard: settings.Servers == 1);
        asynchronousStep = new AsynchronousStep(model, gradients, settings.StepsEveryPush ? 1 : settings.Workers);
        return null;
    }

    /// <summary>Sets the parameters' values. Only the first message counts, unless a later one explicitly replaces them.</summary>
    private void HandleInitialize(ShardRequest request, StagedPush values)
    {
        if (!model!.Initialized || request.Header.Flags.HasFlag(MessageFlags.Replacing))
        {
            Replica?.Forward(request.Header, push: values);
            asynchronousStep!.Complete();
            model.Initialize(values);
        }

        values.Release();
        Acknowledge(request);
    }

    /// <summary>
    /// Reads or writes a piece of the optimizer's or the embeddings' state, for saving or resuming a checkpoint. Also sets the parameters'
    /// learning-rate factors and weight decays.
    /// </summary>
    private void HandleStateTransfer(ShardRequest request)
    {
        try
        {
            if (request.Header.Kind == MessageKind.PullState)
            {
                byte[] state = model!.ReadState(request.Header);
                request.Peer.Send(
                    new MessageHeader { Kind = MessageKind.State, Sequence = request.Header.Sequence, PayloadBytes = state.Length }, state);
                return;
            }

            if (request.Header.Kind == MessageKind.SetRules) model!.SetRules(MemoryMarshal.Cast<byte, ParameterRule>(request.State));
            else model!.WriteState(request.Header, request.State);
            Replica?.Forward(request.Header, request.State);
            Acknowledge(request);
        }
        catch (ArgumentException error)
        {
            request.Peer.Refuse(request.Header, $"worker {request.Worker} sent saved state that does not match the model: {error.Message}");
        }
    }

    /// <summary>Stops waiting for a worker that has finished its training run.</summary>
    private void HandleLeave(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        departedWorkers.Add(request.Worker);
        clocks.Remove(request.Worker);
        CompleteStepIfReady();
        Acknowledge(request);
    }

    /// <summary>Waits for a worker's pushes again, because that worker has started another training run.</summary>
    private void HandleReturn(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        departedWorkers.Remove(request.Worker);
        clocks.Set(request.Worker, request.Header.Clock);

        // A request to stop the previous training run does not apply to this one.
        synchronousStep!.ForgetStop();
        Acknowledge(request);
    }

    private void Acknowledge(ShardRequest request) => answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
}
