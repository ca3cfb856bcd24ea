using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Training.Kernels.Cpu;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Activations;

/// <summary>Computes silu(gate) · up (Shazeer 2020) in one pass in each direction, without storing the activation.</summary>
internal sealed class FusedSwiGlu : FusedOperator
{
    private static readonly FusedSwiGlu Instance = new();

    public static bool Suits(Tensor gate) => (Accepts(gate) || AcceptsMixed(gate)) && gate.size(-1) % Vector<float>.Count == 0;

    /// <summary>Takes two tensors of the same shape, in float32 or bfloat16. The result has the gate's type.</summary>
    public static Tensor Apply(Tensor gate, Tensor up)
    {
        if (up.dtype == gate.dtype) return Instance.Run(gate, up);
        using Tensor converted = up.to(gate.dtype);
        return Instance.Run(gate, converted);
    }

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        saved.AddRange(inputs);
        Tensor output = empty(inputs[0].shape, inputs[0].dtype, CPU);
        VectorRows gates = new(inputs[0].contiguous()), ups = new(inputs[1].contiguous()), outputs = new(output);
        gates.ForEach((first, end) => ForwardRow(gates, ups, outputs, first, end));
        return output;
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        Tensor ofGate = empty(gradient.shape, gradient.dtype, CPU);
        Tensor ofUp = empty_like(ofGate);
        VectorRows gates = new(saved[0].contiguous()), ups = new(saved[1].contiguous());
        VectorRows gradients = new(gradient.contiguous()), ofGates = new(ofGate), ofUps = new(ofUp);
        gates.ForEach((first, end) => BackwardRow(gates, ups, gradients, ofGates, ofUps, first, end));
        return [ofGate, ofUp];
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<float> Sigmoid(Vector<float> x) => Vector<float>.One / (Vector<float>.One + VectorExponential.Compute(-x));

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void ForwardRow(VectorRows gates, VectorRows ups, VectorRows outputs, long first, long end)
    {
        for (long i = first; i < end; i += Vector<float>.Count)
        {
            Vector<float> gate = gates.Load(i);
            outputs.Store(i, gate * Sigmoid(gate) * ups.Load(i));
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void BackwardRow(
        VectorRows gates, VectorRows ups, VectorRows gradients, VectorRows ofGates, VectorRows ofUps, long first, long end)
    {
        for (long i = first; i < end; i += Vector<float>.Count)
        {
            Vector<float> gate = gates.Load(i);
            Vector<float> gradient = gradients.Load(i);
            Vector<float> sigmoid = Sigmoid(gate);
            Vector<float> silu = gate * sigmoid;
            Vector<float> slope = sigmoid + (silu * (Vector<float>.One - sigmoid));
            ofGates.Store(i, gradient * slope * ups.Load(i));
            ofUps.Store(i, gradient * silu);
        }
    }
}
