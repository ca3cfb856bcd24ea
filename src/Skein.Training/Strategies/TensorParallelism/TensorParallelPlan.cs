using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Specifies, by module name, how tensor parallelism shards a model. Immutable.</summary>
/// <remarks>
/// <para>
/// The first matching rule applies, and parameters without a rule are replicated. The sharded features and the heads of <c>Column</c> and
/// <c>Row</c> layers must be divisible by the number of ranks. A <c>Row</c> layer keeps its whole bias. An <c>Embedding</c> must have
/// neither <c>padding_idx</c> nor <c>max_norm</c>. A fused query-key-value projection cannot be sharded.
/// </para>
/// <para>
/// With sequence parallelism, each of T ranks holds 1/T of the sequence between sharded layers, with the same traffic and the dropout masks
/// of one process. Activations must have the shape [batch, sequence, width], T must divide the sequence length, and every parameter needs a
/// rule.
/// </para>
/// </remarks>
public sealed record TensorParallelPlan
{
    /// <summary>Creates a plan from rules; the first rule that matches a module's name applies.</summary>
    public TensorParallelPlan(params ReadOnlySpan<TensorParallelRule> rules) => Rules = rules.ToArray();

    /// <summary>The rules, in order.</summary>
    public IReadOnlyList<TensorParallelRule> Rules { get; }

    /// <summary>
    /// Whether to enable sequence parallelism: the layers between tensor-parallel layers, such as norms and dropout, process only this
    /// rank's slice of the sequence (Korthikanti et al. 2022). This divides their activation memory by the number of ranks without extra
    /// traffic. Activations must be [batch, sequence, width], with a sequence length divisible by the number of ranks.
    /// </summary>
    public bool SequenceParallel { get; init; }

    /// <summary>
    /// Returns a plan for a transformer (or some of its layers) whose modules are named <c>tokens</c>, <c>positions</c>,
    /// <c>attention.query</c>, <c>.key</c>, <c>.value</c> and <c>.output</c>, <c>mlp.up</c> and <c>.down</c>, <c>norm…</c>, <c>dropout</c>
    /// and <c>projection</c> (to logits). The loss must be the mean cross-entropy.
    /// </summary>
    /// <param name="heads">The attention heads of each layer; a multiple of the number of ranks.</param>
    public static TensorParallelPlan Transformer(int heads)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(heads, 1);
        return new TensorParallelPlan(
            Rule("tokens", TensorParallelKind.Embedding),
            Rule("positions", TensorParallelKind.Positions),
            Rule("attention", TensorParallelKind.Region),
            Rule("attention.query", TensorParallelKind.Column, heads),
            Rule("attention.key", TensorParallelKind.Column, heads),
            Rule("attention.value", TensorParallelKind.Column, heads),
            Rule("attention.output", TensorParallelKind.Row),
            Rule("mlp.up", TensorParallelKind.Column),
            Rule("mlp.down", TensorParallelKind.Row),
            Rule("norm*", TensorParallelKind.Sequence),
            Rule("dropout", TensorParallelKind.Sequence),
            Rule("projection", TensorParallelKind.Head));
    }

    /// <summary>
    /// Returns a plan for an MLP with elementwise activations: its linear layers alternate between column-parallel and row-parallel, and an
    /// unpaired last layer gathers its output. Works with any loss.
    /// </summary>
    /// <param name="model">A <c>nn.Sequential</c>.</param>
    /// <exception cref="ArgumentException">
    /// The model is not a <c>Sequential</c>, or a module between two paired layers is not elementwise.
    /// </exception>
    public static TensorParallelPlan Mlp(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (model is not Sequential)
        {
            throw new ArgumentException(
                $"a tensor-parallel plan can be inferred only for a Sequential, not {model.GetType().Name}: list the rules of a "
                + $"{nameof(TensorParallelPlan)} explicitly", nameof(model));
        }

        (string Name, nn.Module Module)[] children =
            [.. model.named_children().Select(static child => (child.name, ModuleTree.Unwrap(child.module)))];
        int linears = children.Count(static child => child.Module is Linear);
        var rules = new List<TensorParallelRule>();
        foreach ((string name, nn.Module module) in children)
        {
            // Column and row layers alternate, so the activations are sharded after an odd number of linear layers.
            bool isInputSharded = rules.Count % 2 == 1;
            if (module is not Linear)
            {
                if (module.parameters().Any() || (isInputSharded && !IsElementwise(module)))
                {
                    throw new ArgumentException(
                        $"cannot infer a tensor-parallel plan: module '{name}' is a {module.GetType().Name}, which is neither linear nor "
                        + $"elementwise; list the rules of a {nameof(TensorParallelPlan)} explicitly", nameof(model));
                }

                continue;
            }

            bool isUnpaired = !isInputSharded && rules.Count == linears - 1;
            TensorParallelKind columnKind = isUnpaired ? TensorParallelKind.GatheredColumn : TensorParallelKind.Column;
            rules.Add(Rule(name, isInputSharded ? TensorParallelKind.Row : columnKind));
        }

        return new TensorParallelPlan(rules.ToArray());
    }

    // The rules are optional, because a pipeline stage has only some of the modules.
    private static TensorParallelRule Rule(string pattern, TensorParallelKind kind, int heads = 1) =>
        new(pattern, kind) { Heads = heads, Optional = true };

    private static bool IsElementwise(nn.Module module) =>
        module is ReLU or ReLU6 or LeakyReLU or ELU or SELU or CELU or GELU or SiLU or Mish
            or Tanh or Sigmoid or Softplus or Hardswish or Identity;
}
