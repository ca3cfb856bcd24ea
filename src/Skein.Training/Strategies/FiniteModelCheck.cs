using Skein.Core;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Checks that a model has no NaN or infinite values, so that a diverged training does not end as a success. It reads this rank's shards,
/// and skips frozen parameters. Masks are allowed: a buffer may hold −∞, and +∞ if it did from the start. A parameter may keep the −∞ that
/// it had from the start, like the forbidden transitions of a conditional random field.
/// </summary>
internal sealed class FiniteModelCheck(Strategy strategy, nn.Module model)
{
    /// <summary>The advice to a program whose training has diverged.</summary>
    public const string DefaultRemedy = "lower the learning rate, clip the gradients, or set Trainer.DetectAnomaly to find the source";

    private readonly HashSet<string> unboundedBuffers =
        [.. model.named_buffers().Where(static entry => double.IsInfinity(FindRange(entry.buffer).Max)).Select(static entry => entry.name)];

    private readonly HashSet<string> maskedParameters =
        [.. model.named_parameters().Where(static entry => IsMasked(entry.parameter)).Select(static entry => entry.name)];

    /// <summary>Runs the check, after the strategy has completed the model. Collective if the model is sharded.</summary>
    /// <exception cref="InvalidOperationException">A tensor is NaN or infinite; the same on every rank.</exception>
    public void Run(string remedy) => ThrowIfAny(FindNonFiniteParameter(remedy) ?? FindNonFiniteBuffer(remedy));

    /// <summary>
    /// Checks only the parameters, between two steps. The error starts with the symptom. Collective if the model is sharded.
    /// </summary>
    public void CheckParameters(string symptom, string remedy) =>
        ThrowIfAny(FindNonFiniteParameter(remedy) is { } fault ? $"{symptom}, and {fault}" : null);

    /// <summary>Returns the names under which this rank saves the trained parameters that are not masks.</summary>
    public HashSet<string> ListFiniteTensors() =>
    [
        .. from holder in strategy.Layout.Holders(model)
           where holder.IsTrained
           from piece in holder.Pieces
           where !maskedParameters.Contains(piece.Name)
           select StateTensor.NameOf("model", piece.Name),
    ];

    private void ThrowIfAny(string? fault)
    {
        // Every rank must throw if any shard has a fault. Equal replicas find the same fault without communicating.
        if (strategy.ShardsParameters)
        {
            fault = ValueCollectives.AllGather(strategy.Others.Groups, fault).Values.OfType<string>().FirstOrDefault();
        }

        if (fault is not null) throw new DivergenceException(fault);
    }

    private static bool IsMasked(Tensor parameter) =>
        parameter.requires_grad && !DeferredWeights.IsDeferred(parameter) && double.IsNegativeInfinity(FindRange(parameter).Min);

    // Min and Max are both NaN if any element is. Unlike isfinite, they need no memory of the tensor's size.
    private static (double Min, double Max) FindRange(Tensor tensor)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor values = tensor.is_sparse ? tensor.SparseValues : tensor;
        bool hasValues = values.is_floating_point() && values.numel() > 0 && values.device_type != DeviceType.META;
        return hasValues ? (values.min().ReadNumber(), values.max().ReadNumber()) : (0, 0);
    }

    private string? FindNonFiniteParameter(string remedy)
    {
        foreach (ParameterHolder holder in strategy.Layout.Holders(model).Where(static holder => holder.IsTrained))
        {
            foreach (StateTensor part in holder.Parts("model", holder.Parameter))
            {
                using Tensor values = part.Value;
                (double min, double max) = FindRange(values);
                bool isFiniteOrMask = max < double.PositiveInfinity && (double.IsFinite(min) || maskedParameters.Contains(part.Parameter));
                if (!isFiniteOrMask) return $"the parameter '{part.Parameter}' has NaN or infinite values; {remedy}";
            }
        }

        return null;
    }

    private string? FindNonFiniteBuffer(string remedy)
    {
        foreach ((string name, Tensor buffer) in model.named_buffers())
        {
            double max = FindRange(buffer).Max;
            bool hasOverflowed = double.IsPositiveInfinity(max) && !unboundedBuffers.Contains(name);
            if (!double.IsNaN(max) && !hasOverflowed) continue;
            string advice = name.EndsWith("running_var", StringComparison.Ordinal)
                ? $"if a batch norm layer gets one row at a time, run it with call(), not forward(); otherwise {remedy}"
                : remedy;
            return $"the buffer '{name}' has NaN or infinite values; {advice}";
        }

        return null;
    }
}
