using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels;

/// <summary>One node of autograd's graph whose passes are written in C#. Both run without autocast.</summary>
internal abstract class GraphOperator
{
    /// <summary>Whether <see cref="BackwardAll"/> is differentiable itself.</summary>
    protected virtual bool HasSecondDerivative => false;

    /// <summary>The number of first outputs whose missing gradient becomes zeros. That of a later output stays null.</summary>
    protected virtual int RequiredGradients => 1;

    /// <summary>
    /// Returns a parameter as an input whose gradient autograd keeps instead of copying it. Autograd copies a gradient that anything else
    /// refers to, as C# does while it returns one, and the backward pass of a view makes a tensor that nothing else refers to.
    /// </summary>
    protected static Tensor ViewIfTrained(Tensor parameter) =>
        parameter.requires_grad && is_grad_enabled() ? parameter.view(parameter.shape) : parameter;

    /// <summary>Returns the outputs, and adds to a list the tensors that the backward pass needs.</summary>
    protected abstract Tensor[] ForwardAll(Tensor[] inputs, List<Tensor> saved);

    /// <summary>
    /// Returns each input's gradient, if it needs one. It must not change the saved tensors: a pipeline may call it twice.
    /// </summary>
    protected abstract Tensor?[] BackwardAll(Tensor?[] gradients, List<Tensor> saved);

    /// <summary>Runs the operator, as a node of the graph if an input needs a gradient.</summary>
    protected Tensor[] RunAll(params Tensor[] inputs)
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable? noAutocast = Autocast.Current?.Suspend();
        bool isRecorded = is_grad_enabled() && Array.Exists(inputs, static input => input.requires_grad);
        Tensor[] outputs = isRecorded ? [.. Function.apply([.. inputs, new Call(this, inputs.Length)])] : ForwardUnrecorded(inputs);
        foreach (Tensor output in outputs) scope.MoveToOuter(output);
        return outputs;
    }

    // A weight that is not among the inputs must not start a graph.
    private Tensor[] ForwardUnrecorded(Tensor[] inputs)
    {
        using IDisposable noGradient = no_grad();
        return ForwardAll(inputs, []);
    }

    private sealed class Call(GraphOperator @operator, int inputs)
    {
        public GraphOperator Operator => @operator;

        public int Inputs => inputs;

        public bool HasReleasedTensors { get; set; }
    }

    // Its arguments are the inputs, and then the call.
    private sealed class Function : autograd.MultiTensorFunction<Function>
    {
        // The engine has taken the previous gradients by now; their dispose scope would keep them until the end of the pass.
        [ThreadStatic]
        private static Tensor?[]? handedOver;

        public override string Name => nameof(FusedOperator);

        public override List<Tensor> forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var call = (Call)vars[^1];
            List<Tensor> saved = [];
            Tensor[] outputs = call.Operator.ForwardAll([.. vars.OfType<Tensor>()], saved);
            ctx.save_for_backward(saved);
            ctx.save_data(nameof(Call), call);
            UndefinedGradient.Prepare(ctx, outputs.AsSpan(0, call.Operator.RequiredGradients));
            // Autograd would forbid changing a view in place.
            return [.. outputs.Select(static output => output.detach())];
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, List<Tensor> grad_outputs)
        {
            foreach (Tensor? gradient in handedOver ?? []) gradient?.Dispose();
            using DisposeScope scope = NewDisposeScope();
            using IDisposable? noAutocast = Autocast.Current?.Suspend();
            foreach (Tensor gradient in grad_outputs) scope.Attach(gradient);
            var call = (Call)ctx.get_data(nameof(Call));
            try
            {
                handedOver = ComputeGradients(ctx, call, grad_outputs);
            }
            catch (Exception error) when (error is ExternalException or NotSupportedException)
            {
                handedOver = [.. Enumerable.Repeat(error, call.Inputs).Select(BackwardFailure.Abort)];
            }

            foreach (Tensor? gradient in handedOver) gradient?.MoveToOuterDisposeScope();
            return [.. (Tensor[])handedOver!, null!];
        }

        private static Tensor?[] ComputeGradients(autograd.AutogradContext context, Call call, List<Tensor> given)
        {
            GraphOperator @operator = call.Operator;
            if (is_grad_enabled() && !@operator.HasSecondDerivative) throw new NotSupportedException("second derivatives need --unfused");
            if (call.HasReleasedTensors) throw new NotSupportedException("a second backward pass through a graph needs retain_graph");
            var gradients = new Tensor?[given.Count];
            foreach ((int output, Tensor gradient) in given.Index())
            {
                if (output < @operator.RequiredGradients) gradients[output] = UndefinedGradient.Materialize(context, gradient, output);
                else if (!gradient.IsInvalid) gradients[output] = gradient;
            }

            Tensor?[] results = @operator.BackwardAll(gradients, context.get_saved_variables());
            // TorchSharp would keep the saved tensors as long as the graph, so the activations would outlive the backward pass.
            call.HasReleasedTensors = !@operator.HasSecondDerivative && !BackwardThread.RetainsGraph;
            if (call.HasReleasedTensors) context.Dispose();
            return results;
        }
    }
}
