using System.Runtime.InteropServices;
using Skein.Core;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Models;
using TorchSharp;
using TorchSharp.Modules;

namespace Skein.Federated.Clients.Batched;

/// <summary>
/// Sums the clipped gradients of many units, each a row or a group of rows, in one forward and one backward pass. The norms follow from
/// each layer's inputs and output gradients (ghost clipping), and so does the sum (Bu et al. 2023, "Differentially private optimization on
/// large model at small cost"). Not thread-safe.
/// </summary>
/// <remarks>
/// A table's <c>mlp</c> and <c>linear</c> use it, and the norms are computed in double precision. A group of more than 32 rows, a row with
/// extreme values, and a model with <c>--lora</c> get passes of their own.
/// </remarks>
internal sealed class BatchedClipping
{
    // Bounds the memory of a pass.
    private const int MaxRowsInPass = 256;

    // The cost of a unit's norm grows with the square of its rows.
    private const int MaxRowsInUnit = 32;

    // Beyond it, a unit's weight could be too small for single precision.
    private const double LargestNorm = 1e24;

    // The relative rounding of single precision, and how often it affects a gradient before that is added.
    private const double Rounding = 1.0 / (1 << 24), RoundedProducts = 3;

    private readonly nn.Module<Tensor, Tensor> model;
    private readonly IRowwiseModel rowwise;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly TappedLayer[] layers;

    // The place in the sum of each parameter of the layers, and then of the model's vector.
    private readonly Range[] places;

    private BatchedClipping(nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, TappedLayer[] layers, Range[] places)
    {
        this.model = model;
        rowwise = (IRowwiseModel)model;
        this.loss = loss;
        this.layers = layers;
        this.places = places;
    }

    /// <summary>Returns null unless the model is an <see cref="IRowwiseModel"/> that trains all its layers and nothing else.</summary>
    /// <param name="model">The model.</param>
    /// <param name="trained">Its trainable parameters, in their order in the sum.</param>
    /// <param name="loss">The mean of losses that each depend on one row. Any other would let a row change the others' gradients.</param>
    public static BatchedClipping? TryCreate(nn.Module<Tensor, Tensor> model, Parameter[] trained, Func<Tensor, Tensor, Tensor> loss)
    {
        if (model is not IRowwiseModel rowwise) return null;
        TappedLayer[] layers = [.. model.modules().Select(TappedLayer.Of).OfType<TappedLayer>()];
        IEnumerable<Parameter> parameters = layers.SelectMany(static layer => layer.Parameters).Append(rowwise.Vector).OfType<Parameter>();
        nint[] known = [.. parameters.Select(ClientModel.AddressOf)];

        // An embedding wraps its weights in a new object each time.
        Dictionary<nint, Range> placeOf = [];
        int start = 0;
        foreach (Parameter parameter in trained)
        {
            int end = start + (int)parameter.numel();
            placeOf[ClientModel.AddressOf(parameter)] = start..end;
            start = end;
        }

        bool knowsAll = known.Length == trained.Length && known.All(placeOf.ContainsKey);
        return knowsAll ? new(model, loss, layers, [.. known.Select(address => placeOf[address])]) : null;
    }

    /// <summary>Adds the clipped gradient of each unit's mean loss to a sum, and returns the total loss of their rows.</summary>
    /// <param name="sum">The sum.</param>
    /// <param name="data">The data set.</param>
    /// <param name="units">The samples of each unit.</param>
    /// <param name="clip">The largest norm of a unit's gradient.</param>
    /// <param name="rest">Receives the units that were left out: large ones, and those with extreme, NaN or infinite values.</param>
    public double AddTo(
        Span<float> sum, Dataset<(Tensor Features, Tensor Labels)> data, List<long[]> units, double clip, List<long[]> rest)
    {
        rest.AddRange(units.Where(static unit => unit.Length > MaxRowsInUnit));
        double losses = 0;
        foreach (List<long[]> batch in Divide(units.Where(static unit => unit.Length <= MaxRowsInUnit)))
        {
            // A weight of zero would not remove NaN from the sum, so the pass is repeated without such units.
            double? ofBatch = null;
            while (ofBatch is null && batch.Count > 0) ofBatch = TryAdd(sum, data, batch, clip, rest);
            losses += ofBatch ?? 0;
        }

        return losses;
    }

    private static IEnumerable<List<long[]>> Divide(IEnumerable<long[]> units)
    {
        List<long[]> batch = [];
        int rows = 0;
        foreach (long[] unit in units)
        {
            if (rows + unit.Length > MaxRowsInPass)
            {
                yield return batch;
                batch = [];
                rows = 0;
            }

            batch.Add(unit);
            rows += unit.Length;
        }

        yield return batch;
    }

    /// <returns>The total loss; null if nothing was added, because some units were moved to <paramref name="rest"/>.</returns>
    private double? TryAdd(
        Span<float> sum, Dataset<(Tensor Features, Tensor Labels)> data, List<long[]> units, double clip, List<long[]> rest)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] samples = [.. units.SelectMany(static unit => unit)];
        (Tensor total, RowGradients[]? gradients) = RunPass(data, samples);
        double[]? norms = gradients is null ? null : BoundNorms(gradients, units);
        long[][] irregular = [.. units.Where((_, index) => norms is null || !(norms[index] < LargestNorm))];
        if (irregular.Length > 0)
        {
            rest.AddRange(irregular);
            units.RemoveAll(irregular.Contains);
            return null;
        }

        using var noGradient = no_grad();
        Tensor weights = empty(samples.Length, 1, float32);
        Span<float> remaining = MemoryMarshal.Cast<byte, float>(weights.bytes);
        foreach ((int index, long[] unit) in units.Index())
        {
            remaining[..unit.Length].Fill((float)Math.Min(1.0 / unit.Length, clip / norms![index]));
            remaining = remaining[unit.Length..];
        }

        for (int parameter = 0; parameter < places.Length; parameter++) gradients![parameter].AddWeighted(weights, sum[places[parameter]]);
        return total.ReadNumber();
    }

    /// <returns>The total loss, and the gradients in the order of <see cref="places"/>; null if a layer was not called once.</returns>
    private (Tensor Total, RowGradients[]? Gradients) RunPass(Dataset<(Tensor Features, Tensor Labels)> data, long[] samples)
    {
        (Tensor features, Tensor labels) = data.Gather(samples, CPU);
        Tensor? copies = rowwise.Vector?.detach().expand(samples.Length, -1).requires_grad_();
        Tensor total = loss(Forward(features, copies), labels) * samples.Length;
        if (layers.Any(static layer => layer.Output is null)) return (total, null);

        // The parameters' own gradients are not computed.
        Tensor[] outputs = [.. layers.Select(static layer => layer.Output).Append(copies).OfType<Tensor>()];
        IList<Tensor> ofOutputs = autograd.grad([total], outputs);
        using var noGradient = no_grad();
        List<RowGradients> gradients = [.. layers.SelectMany((layer, index) => layer.Derive(ofOutputs[index]))];
        if (copies is not null) gradients.Add(OuterProducts.OfVectors(ofOutputs[^1]));
        return (total, [.. gradients]);
    }

    private Tensor Forward(Tensor features, Tensor? copies)
    {
        OnDispose[] recordings = Array.ConvertAll(layers, static layer => layer.Record());
        rowwise.VectorCopies = copies;
        try
        {
            return model.call(features);
        }
        finally
        {
            rowwise.VectorCopies = null;
            foreach (OnDispose recording in recordings) recording.Dispose();
        }
    }

    /// <summary>Returns the norm of each unit's summed gradients, plus the most that rounding can add to it.</summary>
    private static double[] BoundNorms(RowGradients[] gradients, List<long[]> units)
    {
        var ranges = new Range[units.Count];
        int rows = 0;
        foreach ((int index, long[] unit) in units.Index())
        {
            ranges[index] = rows..(rows + unit.Length);
            rows += unit.Length;
        }

        double[] norms = ComputeNorms(gradients, ranges);
        bool hasGroups = rows > units.Count;
        double[] ofRows = hasGroups ? ComputeNorms(gradients, [.. Enumerable.Range(0, rows).Select(static row => row..(row + 1))]) : norms;
        for (int index = 0; index < norms.Length; index++)
        {
            // The gradients of a group may cancel, but their rounding errors do not.
            double terms = 0;
            foreach (double norm in ofRows.AsSpan(ranges[index])) terms += norm;
            norms[index] += (RoundedProducts + units[index].Length) * Rounding * terms;
        }

        return norms;
    }

    private static double[] ComputeNorms(RowGradients[] gradients, Range[] ranges)
    {
        var squares = new double[ranges.Length];
        foreach (RowGradients ofParameter in gradients) ofParameter.AddSquaredNorms(ranges, squares);
        return Array.ConvertAll(squares, static square => Math.Sqrt(Math.Max(0, square)));
    }
}
