using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LocalUpdates;

/// <summary>
/// The outer loop of local SGD and DiLoCo. It splits the model into fragments, counts the local steps, and decides when each fragment
/// synchronizes, and with which outer learning rate and momentum. <see cref="ParameterFragment"/> does the synchronization itself.
/// </summary>
internal sealed class OuterOptimizer : IDisposable
{
    private readonly LocalSgdOptions options;
    private readonly List<ParameterFragment> fragments = [];
    private CompressionAudit? audit;

    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public OuterOptimizer(LocalSgdOptions options)
    {
        options.Validate();
        this.options = options;
    }

    public IReadOnlyList<ParameterFragment> Fragments => fragments;

    /// <summary>The number of local steps so far.</summary>
    public long Steps { get; private set; }

    /// <summary>The outer learning rate after the current step. Synchronous steps are plain averages.</summary>
    public double LearningRate => Steps <= options.SynchronousSteps ? 1 : options.OuterLearningRate;

    /// <summary>The outer momentum after the current step.</summary>
    public double Momentum => Steps <= options.SynchronousSteps ? 0 : options.OuterMomentum;

    /// <summary>The fragments that have local steps to synchronize.</summary>
    public List<ParameterFragment> Pending => fragments.FindAll(static fragment => fragment.HasStepped);

    public bool HasPending => fragments.Exists(static fragment => fragment.HasStepped);

    /// <summary>The maximum over the fragments of the local steps since a fragment last synchronized.</summary>
    public long UnsynchronizedSteps
    {
        get
        {
            long max = 0;
            foreach (ParameterFragment fragment in fragments) max = Math.Max(max, fragment.UnsynchronizedSteps);
            return max;
        }
    }

    /// <summary>The number of steps until a fragment next synchronizes, 1 or more.</summary>
    public long StepsToSynchronization =>
        Steps < options.SynchronousSteps ? 1 : fragments.Select((_, index) => CountStepsUntilDue(index)).Min();

    /// <summary>
    /// Copies the current parameters into the anchors, from which the next changes are measured. If the set of trainable parameters has
    /// changed, creates new fragments instead. Collective.
    /// </summary>
    public void Prepare(ProcessGroup group, nn.Module model, Func<Parameter, Parameter> optimizedOf, bool isChanged)
    {
        if (!isChanged)
        {
            UpdateAnchors();
            return;
        }

        Dispose();
        NamedParameter[] named = [.. ModelParameters.Of(model).Where(static entry => entry.Parameter.requires_grad)];
        IReadOnlyList<NamedParameter>[] parts = [.. Split(named, options.Fragments)];
        foreach (IReadOnlyList<NamedParameter> part in parts) CheckSize(part, group.WorldSize);
        foreach (IReadOnlyList<NamedParameter> part in parts)
        {
            fragments.Add(new ParameterFragment(group, part, optimizedOf, options.Compression, fragments.Count));
        }

        audit = new CompressionAudit(group, [.. fragments.Select(static fragment => fragment.Compressed).OfType<CompressedAverage>()]);
    }

    /// <summary>Copies the current parameters into the anchors of the fragments that have no local steps to synchronize.</summary>
    public void UpdateAnchors()
    {
        IEnumerable<ParameterFragment> synchronized = fragments.Where(static fragment => !fragment.HasStepped);
        foreach (ParameterFragment fragment in synchronized) fragment.CopyParametersToAnchor();
    }

    /// <summary>Counts a local step, and returns the fragments that synchronize after it.</summary>
    public List<ParameterFragment> AdvanceStep()
    {
        audit?.WarnIfCostly();
        Steps++;
        foreach (ParameterFragment fragment in fragments)
        {
            fragment.HasStepped = true;
            fragment.UnsynchronizedSteps++;
        }

        return [.. fragments.Where((_, index) => IsDue(index))];
    }

    public IEnumerable<StateTensor> State() =>
    [
        StateTensor.OfNumber("local-sgd.steps", "", Steps, Placement.Whole(), restored => Steps = restored),
        .. fragments.SelectMany(static fragment => fragment.State()),
    ];

    public void Dispose()
    {
        foreach (ParameterFragment fragment in fragments) fragment.Dispose();
        fragments.Clear();
    }

    private void CheckSize(IReadOnlyList<NamedParameter> fragment, int ranks)
    {
        long count = fragment.Sum(static entry => entry.Parameter.numel());
        long max = options.Compression is { } compression
            ? VectorLimit.CountMaxValues(compression.Rules.Common, compression.WarmupSteps, ranks)
            : VectorLimit.MaxLength;
        if (count <= max) return;
        string remedy = fragment.Count > 1
            ? $"raise --fragments (LocalSgdOptions.Fragments) to {Math.Ceiling((double)options.Fragments * count / max)} or more"
            : $"freeze '{fragment[0].Name}', or use data parallelism or sharding";
        throw new NotSupportedException($"a fragment of local SGD has {count:N0} parameters, but the limit is {max:N0}: {remedy}");
    }

    private bool IsDue(int fragment) => Steps <= options.SynchronousSteps || Steps % options.LocalSteps == SyncOffset(fragment);

    private long CountStepsUntilDue(int fragment) =>
        ((SyncOffset(fragment) - (Steps % options.LocalSteps) - 1 + options.LocalSteps) % options.LocalSteps) + 1;

    /// <summary>
    /// Returns the step within each period of H steps after which a fragment synchronizes. The fragments are evenly staggered, and the last
    /// one has the offset 0.
    /// </summary>
    private long SyncOffset(int fragment) => (long)(fragment + 1) * options.LocalSteps / fragments.Count % options.LocalSteps;

    /// <summary>Groups consecutive parameters into parts of similar size. There may be fewer parts than requested.</summary>
    private static IEnumerable<IReadOnlyList<NamedParameter>> Split(NamedParameter[] parameters, int parts)
    {
        double total = parameters.Sum(static entry => entry.Parameter.numel());
        long offset = 0;
        var partOf = new int[parameters.Length];
        for (int i = 0; i < parameters.Length; i++)
        {
            // A parameter belongs to the part that contains its middle element.
            long size = parameters[i].Parameter.numel();
            double middle = offset + (size / 2.0);
            partOf[i] = (int)(middle * parts / total);
            offset += size;
        }

        return parameters.Index().GroupBy(entry => partOf[entry.Index], static entry => entry.Item).Select(static part => part.ToArray());
    }
}
