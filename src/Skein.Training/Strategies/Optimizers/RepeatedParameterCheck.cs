using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>
/// Handles a parameter that an optimizer lists repeatedly, as <c>model.parameters()</c> lists a tied weight once for each layer.
/// TorchSharp updates it each time. A custom training loop keeps that, so that a ported program has the result of its original, and is
/// refused where the strategy cannot. A <see cref="Trainer"/> updates it once, as PyTorch does. It does not communicate.
/// </summary>
internal sealed class RepeatedParameterCheck(Strategy strategy)
{
    private const int MaxNames = 5;

    // The number of groups that each optimizer had when it was last checked.
    private readonly ConditionalWeakTable<optim.Optimizer, StrongBox<int>> checkedGroups = [];

    // For the optimizers that have lost their repeats to sharding, before it was known whether a trainer or a custom loop steps them.
    private readonly ConditionalWeakTable<optim.Optimizer, string> refusals = [];

    private bool CanRepeat => !strategy.ShardsParameters && strategy is not IServedModel;

    /// <summary>Prepares an optimizer that is attached with its model.</summary>
    public void BeforeAttach(optim.Optimizer optimizer, nn.Module model)
    {
        if (!strategy.ShardsParameters) return;
        if (DescribeRefusal(optimizer, model) is { } refusal) refusals.AddOrUpdate(optimizer, refusal);
        RemoveRepeats(optimizer, model);
    }

    /// <summary>Prepares the optimizer of a trainer or a <see cref="DistributedLoop"/>.</summary>
    /// <exception cref="NotSupportedException">The strategy cannot repeat an update of the loop.</exception>
    public void Bind(optim.Optimizer optimizer, nn.Module model)
    {
        bool isLoop = strategy.LoopCheck.IsOfDistributedLoop;
        if (isLoop) Run(optimizer, model);
        // A loop that has passed may still repeat frozen parameters.
        if (!isLoop || !CanRepeat) RemoveRepeats(optimizer, model);
    }

    /// <summary>Checks the optimizer of a custom training loop.</summary>
    /// <exception cref="NotSupportedException">The strategy cannot repeat an update.</exception>
    public void Run(optim.Optimizer optimizer, nn.Module model)
    {
        if (CanRepeat) return;
        int groups = optimizer.ParamGroups.Count();
        StrongBox<int> lastCount = checkedGroups.GetOrCreateValue(optimizer);
        if (groups == lastCount.Value) return;
        string? refusal = refusals.TryGetValue(optimizer, out string? earlier) ? earlier : DescribeRefusal(optimizer, model);
        if (refusal is not null) throw new NotSupportedException(refusal);
        lastCount.Value = groups;
    }

    private void RemoveRepeats(optim.Optimizer optimizer, nn.Module model)
    {
        var seen = new HashSet<Parameter>(ModelParameters.Identity);
        List<Parameter> inSeveralGroups = [];
        foreach (ParamGroup group in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            Parameter[] members = [.. group.Parameters];
            inSeveralGroups.AddRange(members.Where(parameter => !parameter.IsInvalid && seen.Contains(parameter)));
            // Disposed parameters stay, for the trainer to report.
            group.Parameters = [.. members.Where(parameter => parameter.IsInvalid || seen.Add(parameter))];
        }

        if (inSeveralGroups.Count > 0) Warn(inSeveralGroups, model);
    }

    /// <summary>Returns the error for a strategy that cannot repeat an update; null if the optimizer has no repeats.</summary>
    private string? DescribeRefusal(optim.Optimizer optimizer, nn.Module model)
    {
        IEnumerable<Parameter> listed = optimizer.ParamGroups.OfType<ParamGroup>().SelectMany(static group => group.Parameters);
        Parameter[] repeated = [.. ListRepeats(listed, static parameter => parameter)];
        if (repeated.Length == 0) return null;

        // Two layers may wrap one tensor in different objects, which Distinct() would not recognize.
        var aliases = ListRepeats(model.named_parameters(), static entry => entry.parameter);
        string filter = string.Join(" && ", aliases.Select(static entry => $"p.name != \"{entry.name}\""));
        string remedy = filter.Length == 0
            ? "list each parameter once"
            : $"create the optimizer from model.named_parameters().Where(p => {filter}).Select(p => p.parameter)";
        return $"the optimizer lists {FormatNames(repeated, model)} repeatedly, and TorchSharp updates it each time, but "
            + $"{strategy.GetType().Name} can update it only once in a step, as PyTorch does: {remedy}, or use {nameof(DataParallel)}";
    }

    private static IEnumerable<T> ListRepeats<T>(IEnumerable<T> items, Func<T, Parameter> select)
    {
        var seen = new HashSet<Parameter>(ModelParameters.Identity);
        return items.Where(item => select(item) is { IsInvalid: false, requires_grad: true } parameter && !seen.Add(parameter));
    }

    private string FormatNames(IEnumerable<Parameter> parameters, nn.Module model)
    {
        string[] names = [.. parameters.SelectMany(parameter => ListNames(parameter, model)).Distinct()];
        string more = names.Length > MaxNames ? $" and {names.Length - MaxNames} more" : "";
        return string.Join(", ", names.Take(MaxNames)) + more;
    }

    private void Warn(List<Parameter> repeated, nn.Module model)
    {
        string message = $"the optimizer has {FormatNames(repeated, model)} in several parameter groups, but only the "
            + "first group will update such a parameter, so the result differs from plain TorchSharp's: put each parameter in one group";
        // The main rank may hold no shard of these parameters.
        bool areShards = strategy.ShardsParameters && strategy.Trained.Count > 0;
        if (areShards) strategy.LoopCheck.WarnOnThisRank(message);
        else strategy.LoopCheck.Warn(message);
    }

    private IEnumerable<string> ListNames(Parameter parameter, nn.Module model)
    {
        string? name = model.named_parameters().FirstOrDefault(entry => ReferenceEquals(entry.parameter, parameter)).name;
        if (name is not null) return [$"'{name}'"];
        // A shard, or the master weight of a half-precision parameter.
        return strategy.Layout.Holders(model)
            .Where(holder => ReferenceEquals(holder.Parameter, parameter))
            .SelectMany(static holder => holder.Pieces, static (_, piece) => $"'{piece.Name}'")
            .DefaultIfEmpty($"a parameter of shape [{string.Join(", ", parameter.shape)}]");
    }
}
