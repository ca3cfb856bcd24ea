using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// The local, unsharded gradients of a sharding unit, which is a group of parameters that ZeRO shards as one flat buffer. After the
/// backward pass, <see cref="CopyTo"/> packs them for the reduce-scatter, and <see cref="Drop"/> frees them.
/// </summary>
/// <remarks>
/// The reduced gradient is then in the shards, out of reach of a custom loop's <c>model.zero_grad()</c>. To detect that call:
/// <list type="number">
/// <item><see cref="AddMarkers"/> gives each parameter a <em>marker</em> as its gradient: a sparse tensor with one row of zeros, which
/// takes almost no memory, and to which autograd can add.</item>
/// <item><c>zero_grad</c> removes or empties the marker. <see cref="IsCleared"/> reports that, so that the caller can clear the shard's
/// gradient too.</item>
/// <item><see cref="RemoveMarkers"/> removes the remaining markers before the gradients are used.</item>
/// </list>
/// </remarks>
internal sealed class UnitGradients(UnitLayout layout, IReadOnlyList<NamedParameter> parameters)
{
    private readonly bool[] isUsed = new bool[parameters.Count];
    private readonly bool[] hasMarker = new bool[parameters.Count];

    /// <summary>Whether a parameter has a gradient other than a marker.</summary>
    public bool HasAny => parameters.Where((entry, index) =>
    {
        using Tensor? gradient = entry.Parameter.grad;
        return gradient is not null && !IsMarker(index, gradient);
    }).Any();

    /// <summary>For each parameter, whether this rank has contributed to its reduced gradient.</summary>
    public IReadOnlyList<bool> Used => isUsed;

    /// <summary>
    /// Fills the input of a reduce-scatter that covers the elements from <paramref name="start"/> to <paramref name="end"/> of every shard.
    /// The input has that range of shard 0, then that of shard 1, and so on.
    /// </summary>
    /// <param name="target">The float32 input, [ranks · (end - start)].</param>
    /// <param name="start">The offset of the range in each shard.</param>
    /// <param name="end">The end of the range, exclusive.</param>
    public void CopyTo(Tensor target, long start, long end)
    {
        long length = end - start;
        for (int rank = 0; rank < layout.Length / layout.ShardLength; rank++)
        {
            using Tensor range = target.narrow(0, rank * length, length);
            long filled = 0;
            foreach (UnitPart part in layout.Parts((rank * layout.ShardLength) + start, length))
            {
                using Tensor? gradient = parameters[part.Parameter].Parameter.grad;
                if (gradient is null) continue;
                FillZeros(filled, part.Start);
                filled = part.Start + part.Count;
                using Tensor dense = gradient.is_sparse ? gradient.to_dense() : gradient.alias();
                using Tensor flat = dense.reshape(-1);
                using Tensor source = flat.narrow(0, part.From, part.Count);
                using Tensor destination = range.narrow(0, part.Start, part.Count);
                destination.copy_(source);
            }

            FillZeros(filled, length);

            // Zeroes the padding, and the parameters without a gradient.
            void FillZeros(long from, long to)
            {
                if (from == to) return;
                using Tensor destination = range.narrow(0, from, to - from);
                destination.zero_();
            }
        }
    }

    /// <summary>Frees the gradients once they are copied for a reduction.</summary>
    public void Drop()
    {
        foreach ((int index, (_, Parameter parameter)) in parameters.Index())
        {
            using (Tensor? present = parameter.grad) isUsed[index] |= present is not null;
            parameter.grad = null;
        }
    }

    /// <summary>Discards a parameter's gradient or marker, and forgets that it was used.</summary>
    public void Discard(int index)
    {
        parameters[index].Parameter.grad = null;
        isUsed[index] = hasMarker[index] = false;
    }

    /// <summary>Gives a marker to each parameter, none of which may have a gradient.</summary>
    public void AddMarkers()
    {
        using var scope = NewDisposeScope();
        foreach ((int index, (_, Parameter parameter)) in parameters.Index())
        {
            if (parameter.numel() == 0) continue;
            long[] shape = parameter.shape;
            // On the host, where reading it makes no device wait.
            Tensor row = zeros([1, .. shape.Skip(1)], parameter.dtype, CPU);
            Tensor rowIndex = zeros([Math.Min(1, shape.Length), 1], int64, CPU);
            parameter.grad = sparse_coo_tensor(rowIndex, row, shape, device: CPU);
            hasMarker[index] = true;
        }
    }

    /// <summary>Removes the markers. A marker to which autograd has added is a real gradient, and stays.</summary>
    public void RemoveMarkers()
    {
        foreach ((int index, (_, Parameter parameter)) in parameters.Index())
        {
            if (!hasMarker[index] || parameter.IsInvalid) continue;
            using Tensor? gradient = parameter.grad;
            if (gradient is not null && IsMarker(index, gradient)) parameter.grad = null;
            hasMarker[index] = false;
        }
    }

    /// <summary>Replaces the markers of parameters on a GPU by zeros there, because autograd cannot add across devices.</summary>
    public void MoveMarkersToDevice()
    {
        foreach ((int index, (_, Parameter parameter)) in parameters.Index())
        {
            if (!hasMarker[index] || parameter.device_type == TorchSharp.DeviceType.CPU) continue;
            using Tensor? gradient = parameter.grad;
            if (gradient is null || !IsMarker(index, gradient)) continue;
            using Tensor onDevice = zeros(parameter.shape, parameter.dtype, parameter.device);
            parameter.grad = onDevice;
        }
    }

    /// <summary>Returns whether the program has cleared a parameter's gradient since it was marked.</summary>
    public bool IsCleared(int index)
    {
        if (!hasMarker[index]) return false;
        using Tensor? gradient = parameters[index].Parameter.grad;
        if (gradient is not { is_sparse: true }) return gradient is null;
        using Tensor rows = gradient.SparseValues;
        return rows.numel() == 0;
    }

    private bool IsMarker(int index, Tensor gradient)
    {
        if (!hasMarker[index] || !gradient.is_sparse) return false;
        using Tensor rows = gradient.SparseValues, any = rows.any();
        return !any.item<bool>();
    }
}
