using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>
/// Warns about parameters in several groups of an optimizer, which PyTorch refuses and TorchSharp updates once for each group. It must run
/// before anything removes the repeats. A repeat within one group is only a weight that layers share, which is named only to a program that
/// has been ported to a <see cref="DistributedLoop"/>, and so expects the result of its original loop. It does not communicate.
/// </summary>
internal sealed class RepeatedParameterCheck(Strategy strategy)
{
    private const int MaxNames = 5;

    // The number of groups that each optimizer had when it was last checked.
    private readonly ConditionalWeakTable<optim.Optimizer, StrongBox<int>> checkedGroups = [];
    private readonly HashSet<Parameter> reported = new(ModelParameters.Identity);

    public void Run(optim.Optimizer optimizer, nn.Module model)
    {
        ParamGroup[] groups = [.. optimizer.ParamGroups.OfType<ParamGroup>()];
        StrongBox<int> lastCount = checkedGroups.GetOrCreateValue(optimizer);
        if (groups.Length == lastCount.Value) return;
        lastCount.Value = groups.Length;
        if (strategy.LoopCheck.IsOfDistributedLoop) WarnOfTiedWeights(groups, model);

        var seen = new HashSet<Parameter>(ModelParameters.Identity);
        List<Parameter> repeated = [];
        foreach (ParamGroup group in groups)
        {
            Parameter[] members = [.. group.Parameters.Where(static parameter => !parameter.IsInvalid)];
            repeated.AddRange(members.Where(parameter => seen.Contains(parameter) && reported.Add(parameter)));
            seen.UnionWith(members);
        }

        if (repeated.Count > 0) Warn(repeated, model);
    }

    private void WarnOfTiedWeights(ParamGroup[] groups, nn.Module model)
    {
        Parameter[] tied = [.. groups.SelectMany(static group => ListRepeats(group.Parameters, static parameter => parameter))];
        if (tied.Length == 0) return;
        // Two layers may wrap one tensor in different objects, which Distinct() would not recognize.
        var aliases = ListRepeats(model.named_parameters(), static entry => entry.parameter);
        string filter = string.Join(" && ", aliases.Select(static entry => $"p.name != \"{entry.name}\""));
        string source = filter.Length == 0
            ? "model.parameters()"
            : $"model.named_parameters().Where(p => {filter}).Select(p => p.parameter)";
        strategy.LoopCheck.Warn(
            $"the optimizer lists a tied weight repeatedly: {FormatNames(tied, model)}. Skein updates it once in a step, as PyTorch does, "
            + "but plain TorchSharp updates it each time, so the results differ: for the same result in both, create the optimizer from "
            + source);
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
