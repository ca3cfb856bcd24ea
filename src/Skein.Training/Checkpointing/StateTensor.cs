using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// One tensor of what a rank has learned: of the model, the optimizer, a strategy, or where in the data it is. Parameters are seen as they
/// are, so that what is written into <see cref="Value"/> changes them; what is no tensor in the rank is a copy.
/// </summary>
/// <param name="Kind">What it is: "model", "buffer", "optimizer.exp_avg", "residual", ….</param>
/// <param name="Parameter">The name in the whole model of the parameter or buffer that it belongs to; empty for none.</param>
/// <param name="Value">This rank's part, the elements of the slice in row-major order, in whatever shape.</param>
/// <param name="Placement">Which part it is.</param>
public sealed record StateTensor(string Kind, string Parameter, Tensor Value, Placement Placement)
{
    internal const string Optimizer = "optimizer.";

    /// <summary>
    /// The name by which parts on other ranks, and later ones, are known as those of the same tensor: <c>model.weight</c>,
    /// <c>optimizer.weight.exp_avg</c>, <c>strategy.local-sgd.steps</c>, ….
    /// </summary>
    public string Name => NameOf(Kind, Parameter);

    /// <summary>The element type.</summary>
    public ScalarType Type => Value.dtype;

    /// <summary>True if it has an element for each of the parameter's, and so is divided as that is.</summary>
    public bool FollowsParameter { get; init; }

    /// <summary>True if the rank has it: an optimizer that has made no step may have no momentum yet, but can take one.</summary>
    internal bool IsPresent { get; init; } = true;

    /// <summary>Takes what was written into <see cref="Value"/>, where that is a copy.</summary>
    internal Action? Restored { get; init; }

    /// <summary>Takes the values of what was this part of as many ranks before, in a loop of one's own.</summary>
    /// <exception cref="ArgumentException">They are not as many.</exception>
    public void Take(Tensor values)
    {
        ArgumentNullException.ThrowIfNull(values);
        if (values.numel() != Value.numel())
        {
            throw new ArgumentException($"'{Name}' has {Value.numel()} elements here, but {values.numel()} are given", nameof(values));
        }

        using DisposeScope scope = NewDisposeScope();
        using (no_grad()) RepeatedElements.Overwrite(Value, values.reshape(Value.shape));
        Restored?.Invoke();
    }

    /// <summary>The same with a copy of the value in this machine's memory, which later steps do not change.</summary>
    public StateTensor Copy() => this with { Value = StateMemory.Copy(Value), Restored = null };

    /// <summary>The name of the tensor of a kind that belongs to a parameter or buffer, or with an empty one to none.</summary>
    internal static string NameOf(string kind, string parameter = "") => kind switch
    {
        "model" or "buffer" => $"model.{parameter}",
        "position" or "random" => parameter.Length == 0 ? kind : $"{kind}.{parameter}",
        _ when kind.StartsWith(Optimizer, StringComparison.Ordinal) => $"{Optimizer}{parameter}.{kind[Optimizer.Length..]}",
        _ => parameter.Length == 0 ? $"strategy.{kind}" : $"strategy.{kind}.{parameter}",
    };

    /// <summary>A part of an array.</summary>
    internal static StateTensor OfArray(string kind, string parameter, float[] array, int start, Placement placement)
    {
        int count = checked((int)placement.Slice.Count);
        Tensor value = tensor(array.AsSpan(start, count).ToArray()).DetachFromDisposeScope();
        return new StateTensor(kind, parameter, value, placement)
        {
            FollowsParameter = true,
            Restored = () => MemoryMarshal.Cast<byte, float>(value.bytes).CopyTo(array.AsSpan(start, count)),
        };
    }

    /// <summary>A whole number.</summary>
    internal static StateTensor OfNumber(string kind, string parameter, long number, Placement placement, Action<long> restored)
    {
        Tensor value = tensor(number).DetachFromDisposeScope();
        return new StateTensor(kind, parameter, value, placement.OfNumber()) { Restored = () => restored(value.item<long>()) };
    }
}
