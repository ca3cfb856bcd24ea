using System.Text.Json;
using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Collectives on tensors (of any device) and objects. Every rank must call the same collectives in the same order, with tensors of the
/// same type and shape.
/// </summary>
public static class ProcessGroupExtensions
{
    /// <summary>All-reduces a tensor in place, by default as a sum. The result is bitwise identical on all ranks.</summary>
    /// <exception cref="NotSupportedException">The operation does not support the tensor's type.</exception>
    public static void AllReduce(this ProcessGroup group, Tensor tensor, ReduceOperation operation = ReduceOperation.Sum)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        Replicas.Overwrite(tensor, piece => new HostBackend(group).Run(TensorCall.AllReduce(piece, operation)));
    }

    /// <summary>Overwrites the tensor on every rank with that of rank <paramref name="root"/>.</summary>
    public static void Broadcast(this ProcessGroup group, Tensor tensor, int root = 0)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        Replicas.Broadcast(group, [tensor], root);
    }

    /// <summary>Returns the tensors of all ranks, stacked in rank order as [ranks, …].</summary>
    public static Tensor AllGather(this ProcessGroup group, Tensor tensor)
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(tensor);
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor mine = HostStaging.ToHost(tensor), all = empty([group.WorldSize, .. tensor.shape], tensor.dtype);
        group.AllGather(mine.bytes, all.bytes);
        return HostStaging.ToDevice(all, tensor.device).MoveToOuterDisposeScope();
    }

    /// <summary>Returns the values of all ranks in rank order. Values are serialized with System.Text.Json, up to 64 MiB each.</summary>
    public static T[] GatherObjects<T>(this ProcessGroup group, T value)
    {
        ArgumentNullException.ThrowIfNull(group);
        byte[][] all = Replicas.Exchange(group, JsonSerializer.SerializeToUtf8Bytes(value), "values");
        return [.. all.Select(static json => JsonSerializer.Deserialize<T>(json)!)];
    }
}
