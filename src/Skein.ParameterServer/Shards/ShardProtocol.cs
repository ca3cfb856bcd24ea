using System.Runtime.InteropServices;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Wire;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// Decides what a shard does with each message: the consistency model, staleness, and exactly-once application. One thread
/// calls it, so it needs no locks; shards know nothing of one another.
/// </summary>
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
                Open(request);
                break;
            case MessageKind.Initialize:
                Initialize(request, request.Push!);
                break;
            case MessageKind.Push:
                Push(request, request.Push!);
                break;
            case MessageKind.PushNorm:
                PushNorm(request);
                break;
            case MessageKind.Pull or MessageKind.PullNorm:
                pulls.Add(request);
                break;
            case MessageKind.PullRows:
                pulls.ServeRows(request, model!);
                break;
            case MessageKind.PullState or MessageKind.PushState or MessageKind.SetRules:
                TransferState(request);
                break;
            case MessageKind.Return:
                Return(request);
                break;
            default:
                Leave(request);
                break;
        }

        ServePulls();
    }

    /// <inheritdoc cref="ShardAnswers.Replicated"/>
    public void Replicated(long sequence) => answers.Replicated(sequence);

    /// <summary>Lets nobody wait for <paramref name="worker"/> from now on.</summary>
    public void Remove(int worker)
    {
        if (!clocks.Remove(worker)) return;
        ApplyWhenComplete();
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

    private void Open(ShardRequest request)
    {
        ShardLayout requestedLayout = request.Layout!;
        bool storesPulledCopies = settings.DelayCompensation > 0 && !consistency.Synchronous;
        if (storesPulledCopies && requestedLayout.DenseLength > Array.MaxLength)
        {
            request.Peer.Refuse(
                request.Header,
                $"a server would hold {requestedLayout.DenseLength:N0} parameters, but the limit of delay compensation is {Array.MaxLength:N0}: "
                + "raise --servers, or remove --delay-compensation");
            return;
        }

        if (model is null)
        {
            try
            {
                model = new ShardModel(requestedLayout, settings.Optimizer);
            }
            catch (Exception error) when (error is OutOfMemoryException or OverflowException)
            {
                request.Peer.Refuse(
                    request.Header,
                        $"worker {request.Worker} requested storage for {requestedLayout.DenseLength} values, but the server does not have enough "
                        + "memory");
                return;
            }

            pool = new StagingPool(requestedLayout.DenseLength);
            gradients = new ShardGradients(requestedLayout, pool);
            synchronousStep = new SynchronousStep(model, gradients, clocks, Counts, isOnlyShard: settings.Servers == 1);
            asynchronousStep = new AsynchronousStep(model, gradients, settings.StepsEveryPush ? 1 : settings.Workers);
        }
        else if (model.Layout.Difference(requestedLayout) is { } difference)
        {
            request.Peer.Refuse(request.Header, $"worker {request.Worker} has a different model than the job: {difference}");
            return;
        }

        if (!clocks.Contains(request.Worker) && settings.Elastic && request.Worker >= settings.Workers && !departedWorkers.Contains(request.Worker))
        {
            clocks.Set(request.Worker, clocks.Minimum == long.MaxValue ? 0 : clocks.Minimum);
        }

        request.Peer.Open(model.Layout, pool!);
        Replica?.Forward(request.Header, requestedLayout.ToBytes());
        answers.Answer(request, new MessageHeader
        {
            Kind = MessageKind.Opened,
            Clock = clocks.Of(request.Worker) ?? 0,
            Flags = model.Initialized ? MessageFlags.Initialized : MessageFlags.None,
        });
    }

    /// <summary>
    /// Tells or takes a piece of the state, for a worker that saves the training or goes on with it; or takes the rules of updates.
    /// </summary>
    private void TransferState(ShardRequest request)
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
            answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
        }
        catch (ArgumentException error)
        {
            request.Peer.Refuse(request.Header, $"worker {request.Worker} sent saved state that does not match the model: {error.Message}");
        }
    }

    private void Initialize(ShardRequest request, StagedPush values)
    {
        if (!model!.Initialized || request.Header.Flags.HasFlag(MessageFlags.Replacing))
        {
            Replica?.Forward(request.Header, push: values);
            asynchronousStep!.Complete();
            model.Initialize(values);
        }

        values.Release();
        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
    }

    private void Push(ShardRequest request, StagedPush push)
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
        if (!isDuplicate)
        {
            if (!request.Peer.FromPrimary && !consistency.Synchronous) CorrectForStaleness(push);
            Replica?.Forward(push.Header, push: push);
            Apply(push);
        }
        else
        {
            push.Release();
        }

        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged, Clock = header.Clock });
    }

    private void PushNorm(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        synchronousStep!.Apply(request.Header.Clock, request.Header.Weight);
        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
    }

    private string? FindRejectionReason(ShardRequest request, StagedPush push)
    {
        if (!model!.Initialized) return $"worker {request.Worker} pushed gradients before the parameters were initialized";
        if (!push.Finite && !settings.AllowNonFinite && !request.Peer.FromPrimary)
        {
            // A divergence shows at all workers at once; one cause is told to all of them.
            return divergenceMessage ??=
                $"worker {request.Worker} {ParameterServerException.NonFinitePush} at clock {request.Header.Clock}; "
                + "the push was not applied: lower the learning rate, or check that worker's data";
        }

        // What the primary forwards was accepted there.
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

    /// <summary>Compensates the delay of a push, and weights it by its staleness in optimizer steps.</summary>
    private void CorrectForStaleness(StagedPush push)
    {
        MessageHeader header = push.Header;
        bool isPart = header.Flags.HasFlag(MessageFlags.PartOfBatch);
        long staleness = pulls.Staleness(header.Worker, model!);
        Counts.UpdateStaleness.Add(staleness);
        // The correction is quadratic in the gradient, and is defined for a mean.
        float weight = isPart ? (float)header.Weight : 1;
        if (weight > 0 && pulls.Parameters(header.Worker) is { } pulled)
        {
            model!.Compensate(push, pulled, settings.DelayCompensation / weight);
        }

        double factor = weighting.Weight(isPart ? staleness / asynchronousStep!.PushesPerStep : staleness);
        // A stale part lowers both its share of the batch's mean and the batch's mean learning rate.
        if (isPart) gradients!.Scale(push, (float)factor);
        push.Header = header with { LearningRate = factor * header.LearningRate, Weight = factor * header.Weight };
    }

    private void Apply(StagedPush push)
    {
        Counts.Pushes++;
        if (consistency.Synchronous)
        {
            synchronousStep!.Add(push);
            ApplyWhenComplete();
            return;
        }

        MessageHeader header = push.Header;
        if (header.Chunk < 0 || appliedChunks.Add(header.Chunk))
        {
            model!.BeginUpdate();
            if (header.Flags.HasFlag(MessageFlags.PartOfBatch)) asynchronousStep!.Add(push);
            else model.Apply(push, header.LearningRate);
        }

        push.Release();
        if (clocks.Contains(header.Worker)) clocks.Set(header.Worker, header.Clock + 1);
    }

    private void ApplyWhenComplete()
    {
        synchronousStep?.ApplyWhenComplete();
        if (clocks.Workers.Count == 0) asynchronousStep?.Complete();
    }

    private void ServePulls()
    {
        if (model is not null) pulls.Serve(model, synchronousStep!.Last);
    }

    private void Leave(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        departedWorkers.Add(request.Worker);
        clocks.Remove(request.Worker);
        ApplyWhenComplete();
        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
    }

    private void Return(ShardRequest request)
    {
        Replica?.Forward(request.Header);
        departedWorkers.Remove(request.Worker);
        clocks.Set(request.Worker, request.Header.Clock);

        // The worker that ended the training before did not mean this one.
        synchronousStep!.ForgetStop();
        answers.Answer(request, new MessageHeader { Kind = MessageKind.Acknowledged });
    }
}
