using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The operators as their papers state them, and a comparison of values and gradients with them in float64 on the CPU.</summary>
internal static class Formulas
{
    public static Tensor Normalize(Tensor input, Tensor factors, double epsilon) =>
        input / (input.square().mean([-1], keepdim: true) + epsilon).sqrt() * factors;

    /// <summary>
    /// Causal attention of [n, t, heads, d] with a dense mask. Tokens of the same number in [n, t] belong to one example.
    /// </summary>
    public static Tensor Attend(Tensor queries, Tensor keys, Tensor values, int? window, Tensor? examples)
    {
        long group = queries.size(2) / keys.size(2);
        Tensor distance = arange(queries.size(1)).unsqueeze(1) - arange(queries.size(1));
        Tensor visible = distance.ge(0).logical_and(distance.lt(window ?? int.MaxValue));
        if (examples is not null) visible = visible.logical_and(examples.unsqueeze(2).eq(examples.unsqueeze(1))).unsqueeze(1);
        Tensor scores = einsum("nqhd,nkhd->nhqk", queries, keys.repeat_interleave(group, 2)) / Math.Sqrt(queries.size(3));
        Tensor weights = scores.masked_fill(visible.logical_not(), double.NegativeInfinity).softmax(-1);
        return einsum("nhqk,nkhd->nqhd", weights, values.repeat_interleave(group, 2)).flatten(2);
    }

    /// <summary>Asserts that an operator on a device has a formula's outputs, and its gradients for all inputs.</summary>
    public static void AssertMatches(
        Tensor[] inputs, Device device, Func<Tensor[], Tensor[]> actual, Func<Tensor[], Tensor[]> formula, double tolerance)
    {
        Tensor[] onDevice = [.. inputs.Select(input => input.to(input.dtype, device, copy: true).requires_grad_())];
        Tensor[] exact = [.. inputs.Select(static input => input.to(float64, copy: true).requires_grad_())];
        Tensor[] outputs = actual(onDevice), expected = formula(exact);
        Assert.Equal(expected.Length, outputs.Length);
        Tensor[] directions = [.. outputs.Select(static output => randn(output.shape).to(output.dtype))];
        autograd.backward(outputs, [.. directions.Select(direction => direction.to(device))]);
        autograd.backward(expected, [.. directions.Select(static direction => direction.to(float64))]);
        foreach ((Tensor truth, Tensor output) in expected.Zip(outputs)) AssertClose(truth, output, tolerance);
        foreach ((Tensor truth, Tensor input) in exact.Zip(onDevice)) AssertClose(truth.grad!, input.grad!, tolerance);
    }

    /// <summary>Asserts that no element differs by more than a fraction of the largest one.</summary>
    public static void AssertClose(Tensor expected, Tensor actual, double tolerance)
    {
        Assert.Equal(expected.shape, actual.shape);
        Tensor difference = actual.detach().cpu().to(float64) - expected.detach();
        Assert.InRange(difference.abs().max().ToDouble(), 0, tolerance * expected.detach().abs().max().ToDouble());
    }
}
