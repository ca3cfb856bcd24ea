using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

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
        Parameter[] tied = [.. groups.SelectMany(ListRepeats)];
        if (tied.Length == 0) return;
        strategy.LoopCheck.Warn(
            $"the optimizer lists {FormatNames(tied, model)} once for each layer that shares it. Skein updates such a tied weight once in "
            + "a step, as PyTorch does, but plain TorchSharp updates it repeatedly, so the results differ: for the same result in both, "
            + "create the optimizer from model.parameters().Distinct()");

        static IEnumerable<Parameter> ListRepeats(ParamGroup group)
        {
            var seen = new HashSet<Parameter>(ModelParameters.Identity);
            return group.Parameters.Where(parameter => !parameter.IsInvalid && parameter.requires_grad && !seen.Add(parameter));
        }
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
