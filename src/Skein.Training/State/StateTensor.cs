using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// This rank's shard or copy of one training-state tensor, such as a parameter, buffer or optimizer moment. For a parameter,
/// <see cref="Value"/> is a view, so writing to it changes the model; for non-tensor state, such as a step count, it is a copy.
/// </summary>
/// <param name="Kind">What it is: "model", "buffer", "optimizer.exp_avg", "residual", ….</param>
/// <param name="Parameter">The name in the whole model of the parameter or buffer that it belongs to; empty for none.</param>
/// <param name="Value">This rank's part, the elements of the slice in row-major order, in whatever shape.</param>
/// <param name="Placement">Which part it is.</param>
public sealed record StateTensor(string Kind, string Parameter, Tensor Value, Placement Placement)
{
    internal const string Optimizer = "optimizer.";

    /// <summary>
    /// The name that identifies the tensor across ranks and runs, such as <c>model.weight</c>, <c>optimizer.weight.exp_avg</c> or
    /// <c>strategy.local-sgd.steps</c>.
    /// </summary>
    public string Name => NameOf(Kind, Parameter);

    /// <summary>The element type.</summary>
    public ScalarType Type => Value.dtype;

    /// <summary>
    /// Whether this tensor has one element per element of its parameter, like Adam's moments, and so is sharded the same way.
    /// </summary>
    public bool FollowsParameter { get; init; }

    /// <summary>Whether training can continue without this part if the rank that held it is lost. It then keeps its value.</summary>
    internal bool IsExpendable { get; init; }

    /// <summary>The rank of an elastic job that trained with this part; null if that is the placement's index.</summary>
    internal int? Owner { get; init; }

    /// <summary>Takes what was written into <see cref="Value"/>, where that is a copy.</summary>
    internal Action? Restored { get; init; }

    /// <summary>
    /// Restores this state tensor in place from previously saved values of the same shard. Use it in a custom training loop when the world
    /// size is unchanged.
    /// </summary>
    /// <exception cref="ArgumentException">The number of elements differs.</exception>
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

    /// <summary>Returns a snapshot of this state tensor in CPU memory, which later training steps do not change.</summary>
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
            Restored = () => TensorMemory.Span<float>(value).CopyTo(array.AsSpan(start, count)),
        };
    }

    /// <summary>A tensor that is the same on all ranks. It is detached from its dispose scope.</summary>
    internal static StateTensor Whole(string kind, Tensor value, string parameter = "") =>
        new(kind, parameter, value.DetachFromDisposeScope(), Placement.Whole(value.shape));

    /// <summary>Whole numbers that are the same on all ranks.</summary>
    internal static StateTensor OfNumbers(string kind, long[] numbers) => Whole(kind, tensor(numbers, [numbers.Length]));

    /// <summary>A whole number.</summary>
    internal static StateTensor OfNumber(string kind, string parameter, long number, Placement placement, Action<long> restored)
    {
        Tensor value = tensor(number).DetachFromDisposeScope();
        return new StateTensor(kind, parameter, value, placement.OfNumber()) { Restored = () => restored(value.item<long>()) };
    }
}
