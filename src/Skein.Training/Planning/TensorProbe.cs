using System.Diagnostics;
using Skein.Training.Backends;
using Skein.Training.Strategies.TensorParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Planning;

/// <summary>
/// Watches forward passes of a model for what tensor-parallel ranks would divide: the part of a layer's time and memory inside of modules
/// with divided parameters, and the collectives. Not thread-safe.
/// </summary>
internal sealed class TensorProbe : IDisposable
{
    private readonly HashSet<nn.Module> divided = new(ReferenceEqualityComparer.Instance);
    private readonly TensorParallelPlan? plan;
    private readonly (string Name, nn.Module Module, TensorParallelRule Rule)[] matches;
    private Action? unhook;
    private long wholeOutputs;

    public TensorProbe(nn.Module model, IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> layers, TensorParallelPlan? plan)
    {
        this.plan = plan;
        matches = plan is null ? [] : TensorShardedModel.Match(model, plan);
        foreach ((string name, nn.Module module, TensorParallelRule rule) in matches)
        {
            if (HasParts(rule)) divided.Add(module);
            Watch(name, (nn.Module<Tensor, Tensor>)module, rule);
        }

        foreach ((string name, nn.Module<Tensor, Tensor> layer) in layers)
        {
            foreach (nn.Module<Tensor, Tensor> part in Parts(name, layer)) Time(part);
        }
    }

    /// <summary>The seconds spent in divided parts.</summary>
    public double Seconds { get; private set; }

    /// <summary>The bytes that the divided parts left in use.</summary>
    public long Bytes { get; private set; }

    /// <summary>The collectives since <see cref="Begin"/>, with bytes of the whole batch.</summary>
    public List<TensorCollective> Collectives { get; } = [];

    /// <summary>True when the loss is computed from parts of the logits.</summary>
    public bool DividesLogits => matches.Any(static match => match.Rule.Kind == TensorParallelKind.Head);

    /// <summary>Forgets what the last layer's forward pass showed; the next one's begins.</summary>
    public void Begin()
    {
        (Seconds, Bytes, wholeOutputs) = (0, 0, 0);
        Collectives.Clear();
    }

    /// <summary>Returns whether tensor-parallel ranks divide a parameter of this module.</summary>
    public bool Divides(nn.Module owner, Parameter parameter) => divided.Contains(owner) && (parameter.dim() > 1 || !IsRow(owner));

    /// <summary>Returns the lengths that the ranks have to share; null without a plan.</summary>
    public IReadOnlyList<TensorLimit>? Limits() => plan is null ? null : ListLimits(matches);

    /// <summary>Returns the lengths that the ranks have to share in the modules that a plan matches.</summary>
    public static TensorLimit[] ListLimits((string Name, nn.Module Module, TensorParallelRule Rule)[] matches) =>
        [.. matches.SelectMany(Limit).DistinctBy(static limit => (limit.Length, limit.What, limit.Equally))];

    public void Dispose() => unhook?.Invoke();

    private static bool HasParts(TensorParallelRule rule) => rule.Kind
        is TensorParallelKind.Column or TensorParallelKind.GatheredColumn or TensorParallelKind.Row or TensorParallelKind.Embedding
        or TensorParallelKind.Head;

    private bool IsRow(nn.Module module) =>
        matches.Any(match => ReferenceEquals(match.Module, module) && match.Rule.Kind == TensorParallelKind.Row);

    private static IEnumerable<TensorLimit> Limit((string Name, nn.Module Module, TensorParallelRule Rule) match)
    {
        (string name, nn.Module module, TensorParallelRule rule) = match;
        long[] shape = HasParts(rule) ? module.parameters().First().shape : [];
        return rule.Kind switch
        {
            TensorParallelKind.Column when rule.Heads > 1 => [new(name, rule.Heads, "heads", Equally: true)],
            TensorParallelKind.Column => [new(name, shape[0], "outputs", Equally: true)],
            TensorParallelKind.Row => [new(name, shape[1], "inputs", Equally: true)],
            TensorParallelKind.GatheredColumn or TensorParallelKind.Head => [new(name, shape[0], "outputs", Equally: false)],
            TensorParallelKind.Embedding => [new(name, shape[0], "rows", Equally: false)],
            _ => [],
        };
    }

    // What lies between two divided modules works on divided features: so the whole of the submodule that holds them counts.
    private IEnumerable<nn.Module<Tensor, Tensor>> Parts(string name, nn.Module<Tensor, Tensor> layer)
    {
        if (plan is null) return [];
        // Between the layers of an MLP.
        if (divided.Contains(layer) || !layer.parameters().Any()) return [layer];
        return layer.named_children().Select(static child => child.module).OfType<nn.Module<Tensor, Tensor>>()
            .Where(child => ModuleTree.All(child).Any(divided.Contains));
    }

    private void Time(nn.Module<Tensor, Tensor> part)
    {
        long start = 0, before = 0;
        unhook += part.register_forward_pre_hook((_, input) =>
        {
            before = ProcessMemory.Current.InUse;
            start = Stopwatch.GetTimestamp();
            return input;
        }).remove;
        unhook += part.register_forward_hook((_, _, output) =>
        {
            Seconds += Stopwatch.GetElapsedTime(start).TotalSeconds;
            // The sum over the ranks is whole on each of them.
            Bytes += Math.Max(0, ProcessMemory.Current.InUse - before - wholeOutputs);
            wholeOutputs = 0;
            return output;
        }).remove;
    }

    // What PartitionedModel puts around the modules.
    private void Watch(string name, nn.Module<Tensor, Tensor> module, TensorParallelRule rule)
    {
        bool entered = matches.Any(
            match => match.Rule.Kind == TensorParallelKind.Region && name.StartsWith(match.Name + ".", StringComparison.Ordinal));
        unhook += module.register_forward_hook((_, input, output) =>
        {
            if (rule.Kind is TensorParallelKind.Row or TensorParallelKind.Embedding)
            {
                Collectives.Add(new TensorCollective(CollectiveKind.AllReduce, Size(output), InBackward: false));
                wholeOutputs += Size(output);
            }

            if (rule.Kind == TensorParallelKind.GatheredColumn)
            {
                Collectives.Add(new TensorCollective(CollectiveKind.AllGather, Size(output), InBackward: false));
            }

            bool divides = rule.Kind is TensorParallelKind.Column or TensorParallelKind.GatheredColumn or TensorParallelKind.Head;
            if (rule.Kind == TensorParallelKind.Region || (divides && !entered && input.requires_grad))
            {
                Collectives.Add(new TensorCollective(CollectiveKind.AllReduce, Size(input), InBackward: true));
            }

            if (rule.Kind == TensorParallelKind.Head)
            {
                // Of each position the largest logit, then two sums (ParallelCrossEntropy).
                long position = Size(output) / output.shape[^1];
                Collectives.Add(new TensorCollective(CollectiveKind.AllReduce, position, InBackward: false));
                Collectives.Add(new TensorCollective(CollectiveKind.AllReduce, 2 * position, InBackward: false));
            }

            return output;
        }).remove;
    }

    private static long Size(Tensor tensor) => tensor.numel() * tensor.ElementSize;
}
