using Skein.ParameterServer;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Tables;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// A worker's copy of the parameters that the servers hold. It pushes gradients, pulls the parameters into the model, and transfers the
/// servers' state for checkpoints. Not thread-safe.
/// </summary>
/// <param name="coordinator">The worker's connection to the coordinator.</param>
/// <param name="member">The worker's collectives.</param>
/// <param name="settings">The job's settings.</param>
/// <param name="onPulled">Called when the parameters have new values.</param>
internal sealed class ServedParameters(CoordinatorClient coordinator, JobMember member, JobSettings settings, Action onPulled) : IDisposable
{
    private nn.Module? model;
    private HostParameters? values;
    private PushCompression? compression;

    // The servers' state that was fetched for a last checkpoint after the job failed; null before that.
    private StateTensor[]? salvaged;

    // A hash of the values that the servers had when this worker last stopped training. It reveals changes by the program between fits.
    private byte[] digest = [];

    /// <summary>The connection to the servers; null before <see cref="Open"/>.</summary>
    public ParameterServerClient? Client { get; private set; }

    /// <inheritdoc cref="PushCompression.Ratio"/>
    public double? CompressionRatio => compression?.Ratio;

    /// <summary>The dense parameters; null before <see cref="Open"/>.</summary>
    public HeldParameters? Held { get; private set; }

    public IReadOnlyList<RemoteEmbedding> Embeddings { get; private set; } = [];

    public bool IsSalvaged => salvaged is not null;

    /// <summary>Registers a model with the servers, which start from worker 0's values, and pulls the parameters.</summary>
    public void Open(nn.Module model, HeldParameters held, ParameterServerOptions options)
    {
        this.model = model;
        Held = held;
        values = new HostParameters(held);
        Embeddings = [.. ModuleTree.OfType<RemoteEmbedding>(model)];
        var tablesByName = Embeddings.GroupBy(static embedding => embedding.Spec.Name);
        if (tablesByName.FirstOrDefault(static group => group.Count() > 1) is { Key: { } duplicate })
        {
            throw new ArgumentException(
                $"two tables of the model are named '{duplicate}': give each its own name, or use one module twice", nameof(model));
        }

        if (held.All.Count + Embeddings.Count == 0)
        {
            throw new ArgumentException("the model has no parameters to place on the parameter servers", nameof(model));
        }

        ParameterSpec[] specs = [.. held.All.Select(static entry => new ParameterSpec(entry.Name, entry.Parameter.numel()))];
        TableSpec[] tables = [.. Embeddings.Select(embedding => new TableSpec(
            embedding.Spec.Name, embedding.Spec.Rows, embedding.Spec.Dimension, embedding.Spec.InitialDeviation, settings.Seed))];
        var method = CompressionSpec.Parse(settings.Compression);
        if (method != CompressionSpec.None) compression = new PushCompression(method, held.All, settings.Seed + coordinator.Id);
        var timeout = TimeSpan.FromSeconds(settings.TimeoutSeconds);
        Client = ParameterServerClient.Open(
            coordinator, options.Secret, specs, tables, settings.Servers, timeout, compression is null ? null : compression.Encode);
        foreach ((int index, RemoteEmbedding embedding) in Embeddings.Index()) embedding.Bind(Client, index);
        if (coordinator.Id == 0) Client.Initialize(values.Memory);
        Client.Pull(Client.StartClock, values.Memory);
        RecordDigest();
        LoadPulledValues();
    }

    /// <summary>Updates the references to parameters that have moved, or have been frozen or unfrozen.</summary>
    /// <exception cref="InvalidOperationException">Parameters were added, removed or replaced.</exception>
    public void Rebind(HeldParameters held)
    {
        ModelParameters.CheckSame(Held!.All, held.All);
        values!.Dispose();
        Held = held;
        values = new HostParameters(held);
    }

    /// <summary>Records that the current values are those of the servers.</summary>
    public void RecordDigest() => digest = values!.Digest();

    /// <summary>Returns whether the parameters have changed since <see cref="RecordDigest"/>.</summary>
    public bool HasChanged()
    {
        values!.ToHost();
        return !values.Digest().SequenceEqual(digest);
    }

    /// <summary>Between fits, sends worker 0's parameters to the servers and all workers, and broadcasts its buffers. Collective.</summary>
    public void BroadcastChanges()
    {
        bool isChanged = HasChanged();
        if (isChanged && coordinator.Id == 0) Client!.Replace(values!.Memory);
        SumResult changes = member.AllReduce([isChanged ? 1 : 0]);
        if (changes.Sums[0] > 0)
        {
            Client!.PullAll(values!.Memory);
            RecordDigest();
            LoadPulledValues();
        }

        BroadcastBuffers();
    }

    /// <summary>Broadcasts the first worker's buffers. Collective.</summary>
    public void BroadcastBuffers()
    {
        using var buffers = UnservedState.OfBuffers(model!, coordinator.Id);
        buffers.BroadcastIfDifferent(member.AllReduce);
    }

    /// <summary>
    /// Tells the embedding tables which rows to prefetch for the step after this batch. Null discards the prefetched rows.
    /// </summary>
    public void PlanPrefetch(StepBatch? batch)
    {
        if (Embeddings.Count == 0) return;
        IReadOnlyList<(Tensor Now, Tensor Next)> batches = batch?.PairWithNextBatch() ?? [];
        foreach (RemoteEmbedding embedding in Embeddings) embedding.PlanPrefetch(batches);
    }

    /// <summary>Pushes gradients, and pulls the parameters and the next step's rows.</summary>
    public PullAnswer PushPull(StepPush push)
    {
        PullAnswer answer =
            Client!.PushPull(push, values!.Memory, [.. Embeddings.Select(static table => table.Prefetched).OfType<RowPull>()]);
        LoadPulledValues();
        compression?.CommitResiduals();
        return answer;
    }

    /// <summary>Pulls the servers' current parameters, without waiting for other workers.</summary>
    public void PullLatest()
    {
        Client!.Pull(clock: -1, values!.Memory);
        LoadPulledValues();
    }

    /// <summary>Returns the compression residuals on worker 0. The other workers' residuals are not saved.</summary>
    public IEnumerable<StateTensor> ListResiduals() => coordinator.Id == 0 && compression is not null ? compression.State() : [];

    /// <inheritdoc cref="IServedModel.PullState"/>
    public IEnumerable<StateTensor> PullState() =>
        salvaged ?? (coordinator.Id == 0 ? new ServerState(Client!, Held!, settings.Optimizer).Pull() : []);

    /// <inheritdoc cref="IServedModel.PushState"/>
    public void PushState(TrainingState saved)
    {
        if (coordinator.Id == 0)
        {
            values!.ToHost();
            Client!.Replace(values.Memory);
            new ServerState(Client, Held!, settings.Optimizer).Push(saved);
        }

        if (saved.Numbers("position") is [_, ..] position) compression?.ContinueAfter(TrainingPosition.OfNumbers(position).TotalSteps);
        // The other workers wait here until the servers have the restored state.
        member.BroadcastFromFirst(0);
        Client!.PullAll(values!.Memory);
        values.ToDevice();
        RecordDigest();
    }

    /// <summary>Loads a failed job's parameters into the model. Returns false if a server is gone.</summary>
    /// <param name="readMore">Reads further state through the same connection.</param>
    public bool TryPullAfterFailure(Action<ParameterServerClient>? readMore = null)
    {
        try
        {
            using ParameterServerClient reader = Client!.ReconnectAfterFailure();
            reader.PullAll(values!.Memory);
            LoadPulledValues();
            readMore?.Invoke(reader);
            return true;
        }
        catch (SkeinException)
        {
            return false;
        }
    }

    /// <summary>Fetches the state for a failed job's last checkpoint.</summary>
    public void Salvage(Action<string> warn)
    {
        bool isPulled = TryPullAfterFailure(reader => salvaged = [.. new ServerState(reader, Held!, settings.Optimizer).Pull()]);
        // If a server is gone, this worker's copy is still a complete model, unless the model has embedding tables on the servers.
        if (isPulled || Embeddings.Count > 0) return;
        salvaged = [];
        warn("a server is gone, so a last checkpoint has this worker's parameters, and resuming it restarts the optimizer");
    }

    public void Dispose()
    {
        Client?.Dispose();
        values?.Dispose();
        foreach (StateTensor part in salvaged ?? []) part.Value.Dispose();
    }

    private void LoadPulledValues()
    {
        values!.ToDevice();
        onPulled();
    }
}
