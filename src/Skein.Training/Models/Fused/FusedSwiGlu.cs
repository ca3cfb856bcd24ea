using System.Numerics;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Computes silu(gate) · up (Shazeer 2020) in one pass in each direction, without storing the activation.</summary>
internal sealed unsafe class FusedSwiGlu : FusedOperator
{
    private static readonly FusedSwiGlu Instance = new();

    public static bool Suits(Tensor gate) => Accepts(gate) && gate.size(-1) % Vector<float>.Count == 0;

    /// <summary>Takes two tensors of the same shape and type.</summary>
    public static Tensor Apply(Tensor gate, Tensor up) => Instance.Run(gate, up);

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        saved.AddRange(inputs);
        Tensor output = empty(inputs[0].shape, float32, CPU);
        FloatRows gates = new(inputs[0].contiguous()), ups = new(inputs[1].contiguous()), outputs = new(output);
        gates.ForEach(row => ForwardRow(gates[row], ups[row], outputs[row], gates.Width));
        return output;
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        Tensor ofGate = empty(gradient.shape, float32, CPU);
        Tensor ofUp = empty_like(ofGate);
        FloatRows gates = new(saved[0].contiguous()), ups = new(saved[1].contiguous());
        FloatRows gradients = new(gradient.contiguous()), ofGates = new(ofGate), ofUps = new(ofUp);
        gates.ForEach(row => BackwardRow(gates[row], ups[row], gradients[row], ofGates[row], ofUps[row], gates.Width));
        return [ofGate, ofUp];
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<float> Sigmoid(Vector<float> x) => Vector<float>.One / (Vector<float>.One + VectorExponential.Compute(-x));

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void ForwardRow(float* gates, float* ups, float* outputs, int width)
    {
        for (int i = 0; i < width; i += Vector<float>.Count)
        {
            Vector<float> gate = Vector.Load(gates + i);
            (gate * Sigmoid(gate) * Vector.Load(ups + i)).Store(outputs + i);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void BackwardRow(float* gates, float* ups, float* gradients, float* ofGates, float* ofUps, int width)
    {
        for (int i = 0; i < width; i += Vector<float>.Count)
        {
            Vector<float> gate = Vector.Load(gates + i);
            Vector<float> gradient = Vector.Load(gradients + i);
            Vector<float> sigmoid = Sigmoid(gate);
            Vector<float> silu = gate * sigmoid;
            Vector<float> slope = sigmoid + (silu * (Vector<float>.One - sigmoid));
            (gradient * slope * Vector.Load(ups + i)).Store(ofGates + i);
            (gradient * silu).Store(ofUps + i);
        }
    }
}
