using System.Text.Json;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Collectives on tensors (of any device) and objects. Every rank must call the same collectives in the same order, with tensors of the
/// same type and shape.
/// </summary>
/// <remarks>
/// In a model or a loss, the all-reduce and the all-gathers are differentiable: their backward passes sum the gradients over the ranks, so
/// every rank must run them. A <see cref="Trainer{TBatch}"/> gives a rank without samples a dummy one, which they leave out.
/// </remarks>
public static class ProcessGroupExtensions
{
    /// <summary>
    /// All-reduces a tensor in place, by default as a sum. The result is bitwise identical on all ranks. Gradients flow through it, unless
    /// the tensor is a leaf, such as a parameter.
    /// </summary>
    /// <exception cref="NotSupportedException">The operation does not support the tensor's type.</exception>
    public static void AllReduce(this ProcessGroup group, Tensor tensor, ReduceOperation operation = ReduceOperation.Sum)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        PassRole role = PassCollectives.Join();
        if (role == PassRole.Alone) return;
        bool isInGraph = DifferentiableCollectives.IsInGraph(tensor) && !tensor.is_leaf;
        if (!isInGraph && role == PassRole.Outside)
        {
            DifferentiableCollectives.ReduceInPlace(group, tensor, operation);
            return;
        }

        using var mode = set_grad_enabled(isInGraph);
        using Tensor reduced = DifferentiableCollectives.Reduce(group, tensor, operation, role);
        tensor.copy_(reduced);
    }

    /// <summary>Overwrites the tensor on every rank with that of rank <paramref name="root"/>.</summary>
    public static void Broadcast(this ProcessGroup group, Tensor tensor, int root = 0)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        Replicas.Broadcast(group, [tensor], root);
    }

    /// <summary>Returns the tensors of all ranks, stacked in rank order as [ranks, …]. Gradients flow back to every rank.</summary>
    /// <exception cref="InvalidOperationException">The ranks' tensors differ in size, or a trainer's rank has no samples.</exception>
    public static Tensor AllGather(this ProcessGroup group, Tensor tensor)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        PassRole role = PassCollectives.Join();
        if (role == PassRole.Alone) return stack(Enumerable.Repeat(tensor, group.WorldSize));
        using Tensor row = tensor.unsqueeze(0);
        Tensor all = DifferentiableCollectives.GatherRows(group, row, role, out _);
        return all.shape[0] == group.WorldSize
            ? all
            : throw new InvalidOperationException(
                $"only {all.shape[0]} of {group.WorldSize} ranks have samples in this batch, but {nameof(AllGather)} stacks a tensor of "
                + $"each: use {nameof(AllGatherRows)}, or set DropLast");
    }

    /// <inheritdoc cref="AllGatherRows(ProcessGroup, Tensor, out long)"/>
    public static Tensor AllGatherRows(this ProcessGroup group, Tensor rows) => group.AllGatherRows(rows, out _);

    /// <summary>
    /// Concatenates the rows of all ranks in rank order, for example to get a contrastive loss's negatives. Ranks may have different
    /// numbers of rows, or none. Gradients flow back to every rank.
    /// </summary>
    /// <param name="group">The ranks.</param>
    /// <param name="rows">This rank's rows, [n, …]. The type and the other dimensions must be the same on every rank.</param>
    /// <param name="first">Receives the index of this rank's first row in the result.</param>
    /// <exception cref="ArgumentException">The tensor is a scalar.</exception>
    /// <exception cref="InvalidOperationException">The ranks' rows differ in size.</exception>
    public static Tensor AllGatherRows(this ProcessGroup group, Tensor rows, out long first)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(rows);
        if (rows.dim() == 0) throw new ArgumentException($"a scalar has no rows: use {nameof(AllGather)}", nameof(rows));
        PassRole role = PassCollectives.Join();
        first = 0;
        return role == PassRole.Alone ? rows.clone() : DifferentiableCollectives.GatherRows(group, rows, role, out first);
    }

    /// <summary>Returns the values of all ranks in rank order. Values are serialized with System.Text.Json, up to 64 MiB each.</summary>
    public static T[] GatherObjects<T>(this ProcessGroup group, T value)
    {
        ArgumentNullException.ThrowIfNull(group);
        byte[][] all = Replicas.Exchange(group, JsonSerializer.SerializeToUtf8Bytes(value), "values");
        return [.. all.Select(static json => JsonSerializer.Deserialize<T>(json)!)];
    }
}
