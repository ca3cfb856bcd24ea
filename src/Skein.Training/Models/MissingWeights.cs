using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Refuses the use of parameters whose values are on other ranks, which would otherwise give NaN or an obscure error.</summary>
internal static class MissingWeights
{
    /// <summary>How to get at the values of a divided model.</summary>
    public const string Remedy = "use it inside a ShardedDataParallel.GatherParameters() scope, or save strategy.FullState(model) before "
        + "disposing the strategy, and load that into a new model";

    private const string IsShardedText = "is sharded (ZeRO stage 3)";

    /// <summary>Returns whether a tensor stands in for a parameter that ZeRO stage 3 has sharded.</summary>
    public static bool IsSharded(Tensor tensor) => LockedTensor.Is(tensor) || (IsWithheld(tensor) && !DeferredWeights.IsDeferred(tensor));

    /// <summary>Returns the message for any use of a sharded parameter.</summary>
    public static string DescribeSharded(string name) =>
        $"the parameter '{name}' {IsShardedText}: invoke modules with call() rather than forward(), and read or modify parameters inside "
        + "a ShardedDataParallel.GatherParameters() scope. For a penalty on the weights, use stage 2, or set ShardedOptions.Units = "
        + "(_, _) => false and compute the penalty after the model's call. To save the model, call loop.Save(path) with a "
        + "DistributedLoop, and with a Trainer pass trainer.Strategy.FullState(model) to SafeTensors.Write on every rank. Or use --zero 2";

    /// <summary>Returns the message for any use of a parameter after training, if the whole model does not fit in memory.</summary>
    /// <param name="name">The parameter.</param>
    /// <param name="location">Says where the weights are, or how to get them.</param>
    public static string DescribeTooLarge(string name, string location) =>
        $"the parameter '{name}' {IsShardedText}, because the whole model does not fit in a rank's memory: {location}";

    /// <summary>Returns the message for a parameter whose strategy has been disposed.</summary>
    public static string DescribeLost(string name) =>
        $"the parameter '{name}' was still sharded (ZeRO stage 3) when its strategy was disposed: {Remedy}";

    /// <exception cref="InvalidOperationException">The tensor is sharded; gives its name.</exception>
    public static void Check(string name, Tensor tensor)
    {
        if (IsSharded(tensor)) throw new InvalidOperationException($"the parameter '{name}' {IsShardedText}: {Remedy}");
    }

    /// <summary>Makes a model's modules throw when they are called without their parameters' values.</summary>
    /// <param name="model">The model.</param>
    /// <param name="guards">Selects the modules.</param>
    /// <param name="isMissing">Tests a parameter before each call.</param>
    /// <param name="explain">Returns the message for a parameter's name.</param>
    /// <returns>The action that removes the hooks; null if there are none.</returns>
    public static Action? Guard(nn.Module model, Func<nn.Module, bool> guards, Func<Tensor, bool> isMissing, Func<string, string> explain)
    {
        Action? unhook = null;
        foreach ((string prefix, nn.Module module) in model.named_modules().Append(("", model)))
        {
            if (!ModuleCalls.CanBeHooked(module) || !module.parameters(recurse: false).Any() || !guards(module)) continue;
            (string name, Tensor largest) = module.named_parameters(recurse: false).MaxBy(static entry => entry.parameter.numel());
            string message = explain(prefix.Length == 0 ? name : $"{prefix}.{name}");
            unhook += ModuleCalls.Observe(module, () =>
            {
                if (!largest.IsInvalid && isMissing(largest)) throw new InvalidOperationException(message);
            });
        }

        return unhook;
    }

    /// <summary>Returns whether LibTorch refused a sharded parameter, or to combine a partitioned one with a whole one.</summary>
    public static bool MayHaveCaused(ExternalException error) =>
        error.Message.Contains(IsShardedText, StringComparison.Ordinal)
        || error.Message.Contains(LockedTensor.DefaultMessage, StringComparison.Ordinal)
        || error.Message.Contains("must match the size of tensor", StringComparison.Ordinal);

    /// <summary>Returns the error for a trainer's callback in which LibTorch has refused such an operation.</summary>
    public static InvalidOperationException ErrorOfCallback(ExternalException cause) => new(
        $"a callback failed after a step ({cause.Message.Split(':', '\n')[0]}): this rank holds only a part of the model, so read its "
        + "parameters through Strategy.FullParameters, modify them inside a ShardedDataParallel.GatherParameters() scope, or average "
        + "them with ExponentialMovingAverage",
        cause);

    private static bool IsWithheld(Tensor tensor) => !tensor.is_sparse && !tensor.is_contiguous() && tensor.is_floating_point()
        && tensor.stride().Zip(tensor.shape).All(static axis => axis.First == 0 || axis.Second == 1) && ParameterData.IsUntouched(tensor);
}
