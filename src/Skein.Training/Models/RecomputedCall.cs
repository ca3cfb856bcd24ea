using System.Runtime.InteropServices;
using Skein.Training.Kernels.Attention;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>The state that those layers of a model share which are computed again in its backward passes.</summary>
internal sealed class RecomputingPass
{
    private List<Tensor?> last = [];

    public BackwardFailure Failure { get; } = new();

    public GraphAnchor Anchor { get; } = new();

    /// <summary>
    /// Keeps gradients for LibTorch to take, which it has once the next ones come; left to dispose scopes, all would live until the pass
    /// is over.
    /// </summary>
    public void HandOver(List<Tensor?> gradients)
    {
        foreach (Tensor? gradient in last) gradient?.Dispose();
        last = gradients;
    }
}

/// <summary>One call of a layer that keeps only its inputs, and runs again in the backward pass.</summary>
internal sealed class RecomputedCall
{
    private readonly RecomputationCheck check;
    private readonly bool isChecked;
    private readonly nn.Module layer;
    private readonly RecomputingPass pass;
    private readonly Autocast? precision = Autocast.Current;
    private readonly PackedExamples? examples = PackedExamples.Current;

    // The generator's state as bytes, since a tensor would live until somebody collects it; null in evaluation mode.
    private readonly byte[]? generator;
    private Func<Tensor[], List<Tensor>>? recompute;
    private bool[] needsGradient = [];
    private float[][] sample = [];

    /// <summary>Captures the random state, just before the layer first runs on <paramref name="inputs"/>.</summary>
    public RecomputedCall(RecomputationCheck check, nn.Module layer, RecomputingPass pass, Tensor[] inputs)
    {
        this.check = check;
        isChecked = check.BeginCall();
        this.layer = layer;
        this.pass = pass;
        if (!layer.modules().Prepend(layer).Any(static module => module.training)) return;
        generator = GeneratorState();
        if (inputs.Length > 0) DeviceGenerator.Reseed(inputs[0]);
    }

    /// <summary>Returns the layer's outputs as one node of the graph.</summary>
    /// <param name="inputs">The layer's input tensors.</param>
    /// <param name="first">Returns the outputs, without a graph.</param>
    /// <param name="again">Computes the same outputs from copies of the inputs.</param>
    public List<Tensor> Record(Tensor[] inputs, Func<List<Tensor>> first, Func<Tensor[], List<Tensor>> again)
    {
        recompute = again;
        needsGradient = Array.ConvertAll(inputs, static input => input.requires_grad);
        // After the forward pass, TorchSharp creates an unused tensor like each output, which on a GPU would double the stored bytes.
        DisposeScope? unused = null;
        List<Tensor> outputs = Recomputation.apply([this, (Func<List<Tensor>>)RunFirst, pass.Anchor.Input, .. inputs]);
        using (unused) unused!.MoveToOuter(outputs);
        if (!isChecked) return outputs;
        check.CheckFields(layer);
        sample = RecomputationCheck.Sample(outputs);
        return outputs;

        List<Tensor> RunFirst()
        {
            List<Tensor> results = first();
            unused = NewDisposeScope();
            return results;
        }
    }

    /// <summary>Returns the error for a layer that has modified its input.</summary>
    public InvalidOperationException ErrorOfWrite(Exception? cause) => new(
        $"the layer '{check.Name}' modifies its input in place, but activation checkpointing needs that input to recompute it: create the "
        + "layer with inplace: false, or disable activation checkpointing", cause);

    private static byte[] GeneratorState()
    {
        using Tensor state = get_rng_state();
        return state.bytes.ToArray();
    }

    private static void RestoreGenerator(byte[] state, Tensor[] inputs)
    {
        using Tensor tensor = torch.tensor(state, uint8);
        set_rng_state(tensor);
        if (inputs.Length > 0) DeviceGenerator.Reseed(inputs[0]);
    }

    private List<Tensor?> Backward(List<Tensor> saved, List<Tensor> gradients)
    {
        if (is_grad_enabled())
        {
            throw new NotSupportedException(
                $"the layer '{check.Name}' is recomputed, so its gradient cannot be differentiated (create_graph): disable activation "
                + "checkpointing");
        }

        using var scope = NewDisposeScope();
        using var graph = enable_grad();
        Tensor[] inputs = [.. saved.Select((input, index) => needsGradient[index] ? input.detach().requires_grad_(true) : input.detach())];
        // The first pass has updated running statistics already.
        using var buffers = new SavedBuffers(generator is null ? [] : layer.buffers());
        List<Tensor> outputs = Recompute(inputs);
        if (isChecked)
        {
            // The first pass may have run without gradients.
            check.CheckFields(layer);
            check.CompareOutputs(sample, outputs);
        }

        (Tensor Output, Tensor Gradient)[] roots =
            [.. outputs.Zip(gradients).Where(static root => root.First.requires_grad && !root.Second.IsInvalid)];
        if (roots.Length > 0)
        {
            autograd.backward([.. roots.Select(static root => root.Output)], [.. roots.Select(static root => root.Gradient)]);
        }

        // After the backward pass, which needs them as it has left them.
        buffers.Restore();
        return [.. inputs.Select(static input => input.requires_grad ? (input.grad ?? zeros_like(input)).DetachFromDisposeScope() : null)];
    }

    private List<Tensor> Recompute(Tensor[] inputs)
    {
        byte[]? now = generator is null ? null : GeneratorState();
        if (generator is not null) RestoreGenerator(generator, inputs);
        try
        {
            using Autocast? cast = precision?.Reopen();
            using IDisposable packing = PackedExamples.Enter(examples);
            return recompute!(inputs);
        }
        catch (ExternalException error) when (error.Message.Contains("in-place", StringComparison.Ordinal))
        {
            throw ErrorOfWrite(error);
        }
        finally
        {
            if (now is not null) RestoreGenerator(now, inputs);
        }
    }

    private sealed class Recomputation : autograd.MultiTensorFunction<Recomputation>
    {
        private const string Call = "call";

        public override string Name => nameof(Recomputation);

        public override List<Tensor> forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(Call, vars[0]);
            ctx.save_for_backward([.. vars.Skip(3).Cast<Tensor>()]);
            // An unused output's gradient stays undefined.
            ctx.set_materialize_grads(false);
            return ((Func<List<Tensor>>)vars[1])();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, List<Tensor> grad_outputs)
        {
            var call = (RecomputedCall)ctx.get_data(Call);
            List<Tensor>? saved = null;
            List<Tensor?> gradients = [];
            bool hasRun = call.pass.Failure.Run(() => gradients = call.Backward(saved = ctx.get_saved_variables(), grad_outputs));
            call.pass.HandOver(gradients);
            if (hasRun) foreach (Tensor used in grad_outputs.Concat(saved!)) used.Dispose();
            // After an error, anything of the inputs' shapes will do.
            IEnumerable<Tensor> returned = hasRun
                ? gradients.Select(static gradient => gradient!)
                : saved ?? call.needsGradient.Select(_ => grad_outputs[0]);
            return [null!, null!, call.pass.Anchor.Gradient, .. returned];
        }
    }
}
