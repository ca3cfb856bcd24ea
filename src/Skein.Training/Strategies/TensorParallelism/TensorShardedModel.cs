using Skein.Collectives.Primitives;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Applies a <see cref="TensorParallelPlan"/> to a model in place, like PyTorch's <c>parallelize_module</c>, and records how each parameter
/// is sharded. Every parameter object keeps its identity but then holds only this rank's shard. Tied parameters stay tied.
/// </summary>
internal sealed class TensorShardedModel
{
    private readonly nn.Module model;
    private readonly TensorParallelPlan plan;
    private readonly ParallelRegion region;
    private readonly int ranks;
    private readonly Dictionary<string, ParameterSharding> shardings = [];
    private readonly HashSet<Parameter> sharded = new(ModelParameters.Identity);
    private readonly HashSet<Parameter> withPartialGradient = new(ModelParameters.Identity);

    // The shards by the address of the full parameter, which tied parameters share. A lazily loaded parameter has no shard yet.
    private readonly Dictionary<nint, (ParameterSharding Sharding, Tensor? Shard)> shards = [];

    /// <summary>Shards a model, or one stage of a pipelined model.</summary>
    /// <exception cref="ArgumentException">The plan does not fit the model; the same on every rank.</exception>
    public TensorShardedModel(nn.Module model, TensorParallelPlan plan, ParallelRegion region, bool isStage = false)
    {
        this.model = model;
        this.plan = plan;
        this.region = region;
        ranks = region.Collectives.WorldSize;
        (string Name, nn.Module Module, TensorParallelRule Rule)[] matches = Match(model, plan);
        CheckRules(matches, isStage);
        foreach ((string name, nn.Module module, TensorParallelRule rule) in matches) CheckModule(name, module, rule);
        if (region.SequenceParallel) CheckCoverage(matches);

        // The addresses are recorded before any parameter is sharded, because sharding replaces its memory.
        var fullAddresses = new Dictionary<Parameter, nint>(ModelParameters.Identity);
        foreach ((_, nn.Module module, _) in matches)
        {
            foreach (Parameter parameter in module.parameters()) fullAddresses[parameter] = BorrowedTensor.Address(parameter);
        }

        // A column-parallel layer normally applies ParallelRegion.Enter to its input. Inside a Region module, such as an attention block,
        // that module does so once for all its layers.
        string[] regionPrefixes =
            [.. matches.Where(static match => match.Rule.Kind == TensorParallelKind.Region).Select(static match => match.Name + ".")];
        foreach ((string name, nn.Module module, TensorParallelRule rule) in matches)
        {
            bool isInsideRegion = regionPrefixes.Any(prefix => name.StartsWith(prefix, StringComparison.Ordinal));
            ShardModule(name, module, rule, fullAddresses, entersRegion: !isInsideRegion);
        }

        foreach ((_, Tensor? shard) in shards.Values) shard?.Dispose();
    }

    /// <summary>The full width of the sharded logits; null without a <see cref="TensorParallelKind.Head"/>.</summary>
    public long? Vocabulary { get; private set; }

    /// <summary>Returns how the named parameter is sharded; null if it is replicated.</summary>
    public ParameterSharding? ShardingOf(string name) =>
        shardings.TryGetValue(name, out ParameterSharding sharding) ? sharding : null;

    /// <summary>Returns whether each rank holds only a shard of the parameter.</summary>
    public bool IsSharded(Parameter parameter) => sharded.Contains(parameter);

    /// <summary>Returns whether a replicated parameter's gradient covers only this rank's slice of the sequence, or its heads.</summary>
    public bool HasPartialGradient(Parameter parameter) => withPartialGradient.Contains(parameter);

    /// <summary>Returns each module that a plan matches, with its first rule.</summary>
    public static (string Name, nn.Module Module, TensorParallelRule Rule)[] Match(nn.Module model, TensorParallelPlan plan) =>
    [
        .. from entry in ModuleTree.Named(model)
           let rule = plan.Rules.FirstOrDefault(candidate => candidate.Matches(entry.Name))
           where rule is not null
           select (entry.Name, entry.Module, rule),
    ];

    /// <summary>Returns the name of a parameter for which sequence parallelism would have no rule, or null.</summary>
    public static string? FindUncovered(nn.Module model, (string Name, nn.Module Module, TensorParallelRule Rule)[] matches)
    {
        var covered = new HashSet<Parameter>(matches.Where(static match => match.Rule.Kind != TensorParallelKind.Region)
            .SelectMany(static match => match.Module.parameters()), ModelParameters.Identity);
        return model.named_parameters().FirstOrDefault(entry => !covered.Contains(entry.parameter)).name;
    }

    private void CheckRules((string Name, nn.Module Module, TensorParallelRule Rule)[] matches, bool isStage)
    {
        (string Name, nn.Module Module)[] modules = [.. ModuleTree.Named(model)];
        foreach (TensorParallelRule rule in plan.Rules)
        {
            if (rule.Optional || matches.Any(match => ReferenceEquals(match.Rule, rule))) continue;
            throw new ArgumentException(
                $"the tensor-parallel rule '{rule}' matches no module, or only modules taken by earlier rules; the model has "
                + $"{ListNames(modules)}");
        }

        // The layers that the plan shards may all be on other stages.
        if (matches.Length == 0 && !isStage)
        {
            throw new ArgumentException(
                $"no rule of the tensor-parallel plan ({string.Join(", ", plan.Rules)}) matches a module; the model has "
                + $"{ListNames(modules)}");
        }
    }

    private static string ListNames((string Name, nn.Module)[] modules) =>
        string.Join(", ", modules.Take(40).Select(static entry => $"'{entry.Name}'")) + (modules.Length > 40 ? ", …" : "");

    private void CheckModule(string name, nn.Module module, TensorParallelRule rule)
    {
        switch (rule.Kind)
        {
            case TensorParallelKind.Column or TensorParallelKind.GatheredColumn or TensorParallelKind.Head:
                long outputs = As<Linear>(name, module, rule).weight.shape[0];
                if (outputs % rule.Heads != 0)
                {
                    throw new ArgumentException(
                        $"module '{name}' has {outputs} outputs, which is not divisible by {rule.Heads} heads ({outputs} = {rule.Heads} * "
                        + $"{outputs / rule.Heads} + {outputs % rule.Heads}): set the model's number of heads in the tensor-parallel plan");
                }

                CheckShardable(
                    name, rule.Heads > 1 ? rule.Heads : outputs, rule.Heads > 1 ? "heads" : "outputs",
                    allowsUneven: rule.Kind != TensorParallelKind.Column);
                break;
            case TensorParallelKind.Row:
                CheckShardable(name, As<Linear>(name, module, rule).weight.shape[1], "inputs", allowsUneven: false);
                break;
            case TensorParallelKind.Embedding:
                CheckShardable(name, As<Embedding>(name, module, rule).parameters().Single().shape[0], "rows", allowsUneven: true);
                break;
            case TensorParallelKind.Sequence:
                if (module.buffers().Any())
                {
                    throw new ArgumentException(
                        $"module '{name}' is a {module.GetType().Name}, which keeps running statistics and does not treat each position "
                        + $"independently, so the tensor-parallel rule '{rule}' cannot apply to it");
                }

                break;
            default:
                As<nn.Module<Tensor, Tensor>>(name, module, rule);
                break;
        }
    }

    private static T As<T>(string name, nn.Module module, TensorParallelRule rule) where T : nn.Module => module as T
        ?? throw new ArgumentException(
            $"module '{name}' is a {module.GetType().Name}, but the tensor-parallel rule '{rule}' needs "
            + $"{(typeof(T).IsGenericType ? "a module with one input and one output tensor" : $"a {typeof(T).Name}")}");

    private void CheckShardable(string name, long length, string unit, bool allowsUneven)
    {
        if (allowsUneven ? length >= ranks : length % ranks == 0) return;
        throw new ArgumentException(
            $"module '{name}' has {length} {unit}, which cannot be split across {ranks} ranks{(allowsUneven ? "" : " equally")} "
            + $"({length} = {ranks} * {length / ranks} + {length % ranks}): choose "
            + $"{(allowsUneven ? $"at most {length} ranks" : $"a number of ranks that divides {length}")}, or leave the module out of the "
            + "plan");
    }

    // A parameter that is applied to slices of the sequence without a rule would silently get only a part of its gradient.
    private void CheckCoverage((string Name, nn.Module Module, TensorParallelRule Rule)[] matches)
    {
        if (FindUncovered(model, matches) is not { } name) return;
        throw new ArgumentException(
            $"parameter '{name}' is not covered by the tensor-parallel plan, so sequence parallelism cannot tell whether its gradient "
            + $"needs summing across ranks: add a rule of the kind {TensorParallelKind.Sequence} for its module, or turn sequence "
            + "parallelism off");
    }

    private void ShardModule(
        string name, nn.Module module, TensorParallelRule rule, Dictionary<Parameter, nint> fullAddresses, bool entersRegion)
    {
        switch (rule.Kind)
        {
            case TensorParallelKind.Column or TensorParallelKind.GatheredColumn or TensorParallelKind.Head:
                var column = (Linear)module;
                long outputs = ShardParameter($"{name}.weight", column.weight, 0, fullAddresses).Length;
                if (column.bias is not null) ShardParameter($"{name}.bias", column.bias, 0, fullAddresses);
                if (rule.Kind == TensorParallelKind.Head) Vocabulary = outputs;
                Replace(name, module, new ColumnParallelLinear(
                    region, column.weight, column.bias, entersRegion, rule.Kind == TensorParallelKind.GatheredColumn ? outputs : null));
                break;
            case TensorParallelKind.Row:
                var row = (Linear)module;
                ShardParameter($"{name}.weight", row.weight, 1, fullAddresses);
                if (row.bias is not null && region.SequenceParallel) withPartialGradient.Add(row.bias);
                Replace(name, module, new RowParallelLinear(region, row.weight, row.bias));
                break;
            case TensorParallelKind.Embedding:
                // Embedding.weight would not do, because TorchSharp returns a new object each time that property is read.
                Parameter table = module.parameters().Single();
                ParameterSharding rows = ShardParameter($"{name}.weight", table, 0, fullAddresses);
                Replace(name, module, new ParallelEmbedding(region, table, rows.Length));
                break;
            case TensorParallelKind.Region:
                ((nn.Module<Tensor, Tensor>)module).register_forward_pre_hook((_, input) => region.Enter(input));
                break;
            case TensorParallelKind.Sequence when region.SequenceParallel:
                withPartialGradient.UnionWith(module.parameters());
                if (module is Dropout dropout) Replace(name, module, new SequenceDropout(region, dropout.p));
                break;
            case TensorParallelKind.Positions when region.SequenceParallel:
                withPartialGradient.UnionWith(module.parameters());
                ((nn.Module<Tensor, Tensor>)module).register_forward_pre_hook((_, input) => region.SliceSequence(input, input.dim() - 1));
                break;
            case TensorParallelKind.PerHead:
                withPartialGradient.UnionWith(module.parameters());
                break;
            default:
                break;
        }
    }

    private void Replace(string name, nn.Module original, nn.Module<Tensor, Tensor> replacement)
    {
        replacement.train(original.training);
        ModuleTree.Replace(model, name, replacement);
    }

    private ParameterSharding ShardParameter(string name, Parameter parameter, int dimension, Dictionary<Parameter, nint> fullAddresses)
    {
        nint fullAddress = fullAddresses[parameter];
        if (!shards.TryGetValue(fullAddress, out (ParameterSharding Sharding, Tensor? Shard) entry))
        {
            entry.Sharding = new ParameterSharding(dimension, parameter.shape[dimension]);
            entry.Shard = CopyLocalShard(parameter, dimension);
            shards.Add(fullAddress, entry);
        }

        if (entry.Sharding.Dimension != dimension)
        {
            throw new ArgumentException(
                $"parameter '{name}' is tied to another module, which the tensor-parallel plan shards along a different dimension");
        }

        using (no_grad())
        {
            parameter.grad = null;
            if (entry.Shard is not null) parameter.set_(entry.Shard);
        }

        sharded.Add(parameter);
        return shardings[name] = entry.Sharding;
    }

    private Tensor? CopyLocalShard(Parameter parameter, int dimension)
    {
        long first = EvenParts.Start(parameter.shape[dimension], ranks, region.Collectives.Rank);
        long length = EvenParts.Length(parameter.shape[dimension], ranks, region.Collectives.Rank);
        if (DeferredWeights.TryNarrow(parameter, dimension, first, length)) return null;
        using var noGradient = no_grad();
        using Tensor slice = parameter.narrow(dimension, first, length);
        return slice.clone().DetachFromDisposeScope();
    }
}

/// <summary>How a parameter is sharded: evenly along one dimension. With a remainder, the first ranks' shards are longer by one.</summary>
/// <param name="Dimension">The sharded dimension, 0 or 1.</param>
/// <param name="Length">The full parameter's length in that dimension.</param>
internal readonly record struct ParameterSharding(int Dimension, long Length)
{
    /// <summary>Returns the position of this rank's shard in the full parameter.</summary>
    public TensorSlice SliceOf(IReadOnlyList<long> shardShape, ProcessGroup group)
    {
        long[] fullShape = [.. shardShape];
        fullShape[Dimension] = Length;
        return TensorSlice.Whole(fullShape).Along(Dimension, EvenParts.Start(Length, group.WorldSize, group.Rank), shardShape[Dimension]);
    }
}
