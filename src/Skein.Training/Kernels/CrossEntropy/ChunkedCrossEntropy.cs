using Skein.Training.Kernels.Products;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.CrossEntropy;

/// <summary>
/// A language model's cross-entropy that never holds all logits (Hsu et al. 2024, "Liger Kernel"). The trainer offers the labels to the
/// model's last layer, which projects only the positions that have one, a chunk at a time, and computes each chunk's gradients at once.
/// Computing it inside that layer keeps the projection gathered under ZeRO. Thread-safe.
/// </summary>
internal static class ChunkedCrossEntropy
{
    private const long Ignored = -100;

    [ThreadStatic]
    private static Tensor? offered;

    [ThreadStatic]
    private static bool isRunning;

    /// <summary>The objective of a model that ends in <see cref="Project"/>. For any other model it is the plain cross-entropy.</summary>
    public static Objective Objective { get; } = new(SumOf) { OffersLabels = true };

    /// <summary>Whether the forward pass on this thread has labels to use.</summary>
    internal static bool IsOffered => offered is not null;

    /// <summary>Whether this thread is computing chunks, whose backward passes are not the model's.</summary>
    internal static bool IsRunning => isRunning;

    /// <summary>
    /// Applies a model's output projection to states [n, t, w]. Under <see cref="Objective"/> it returns the summed loss in place of the
    /// logits, unless a strategy has replaced the projection.
    /// </summary>
    public static Tensor Project(nn.Module<Tensor, Tensor> projection, Tensor states)
    {
        if (offered is not { } labels || projection is not Linear linear) return HalfLinear.Call(projection, states);
        if (!labels.shape.AsSpan().SequenceEqual(states.shape.AsSpan()[..^1]))
        {
            throw new ArgumentException(
                $"the labels have the shape [{string.Join(", ", labels.shape)}], but the tokens [{string.Join(", ", states.shape[..^1])}]");
        }

        using DisposeScope scope = NewDisposeScope();
        Tensor flat = labels.flatten(), learned = PinnedMemory.PreferHost(flat).ne(Ignored).nonzero().flatten();
        Tensor rows = states.flatten(0, -2);
        if (learned.numel() < flat.numel())
        {
            learned = PinnedMemory.Upload(learned, flat.device);
            rows = rows.index_select(0, learned);
            flat = flat.index_select(0, learned);
        }

        isRunning = true;
        try
        {
            return Sum(linear, rows, flat).MoveToOuterDisposeScope();
        }
        finally
        {
            isRunning = false;
        }
    }

    /// <summary>Offers labels to the forward passes of this thread until the result is disposed; null offers none.</summary>
    internal static Offer Begin(Tensor? labels)
    {
        var offer = new Offer(offered);
        offered = labels;
        return offer;
    }

    private static LossSum SumOf(Tensor output, Tensor labels)
    {
        if (output.dim() > 0) return LossSum.CrossEntropy(output, labels, classDimension: -1);
        using DisposeScope scope = NewDisposeScope();
        return new(output, PinnedMemory.PreferHost(labels).ne(Ignored).sum().ToInt64());
    }

    private static Tensor Sum(Linear projection, Tensor rows, Tensor labels)
    {
        Tensor[] trained = is_grad_enabled() ? [.. projection.parameters().Where(static parameter => parameter.requires_grad)] : [];
        Tensor loss = zeros([], float64, rows.device), values = rows.detach();
        Tensor? ofRows = rows.requires_grad || trained.Length > 0 ? empty_like(values) : null;
        var sums = new Tensor?[trained.Length];
        long step = CrossEntropyOperator.CountChunkRows(rows, projection.out_features);
        // An empty chunk too, so that a batch without labels leaves the same graph.
        for (long first = 0; first == 0 || first < rows.shape[0]; first += step)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(step, rows.shape[0] - first);
            Tensor chunk = values.narrow(0, first, count).detach().requires_grad_(ofRows is not null);
            Tensor logits = HalfLinear.Call(projection, chunk);
            (Tensor losses, Tensor? ofLogits) =
                CrossEntropyOperator.Apply(logits.detach(), labels.narrow(0, first, count), needsGradient: ofRows is not null);
            loss.add_(losses.sum(float64));
            if (ofRows is null) continue;

            Tensor?[] gradients = GradientsOf(logits, [chunk, .. trained], ofLogits!);
            ofRows.narrow(0, first, count).copy_(gradients[0]!);
            foreach ((int at, Tensor? gradient) in gradients.Skip(1).Index())
            {
                if (gradient is not { IsInvalid: false }) continue;
                sums[at] = sums[at]?.add_(gradient) ?? gradient.to(float32).MoveToOuterDisposeScope();
            }
        }

        if (ofRows is null) return loss.to(float32);
        // A weight that only the adapter probe has marked as trained gets no gradient.
        var known = new Known(loss.to(float32), [ofRows, .. sums.OfType<Tensor>()]);
        return Function.apply([rows, .. trained.Where((_, at) => sums[at] is not null), known]);
    }

    private static Tensor?[] GradientsOf(Tensor output, Tensor[] inputs, Tensor ofOutput)
    {
        if (output.device_type != DeviceType.CUDA) return [.. autograd.grad([output], inputs, [ofOutput], allow_unused: true)];
        // The binding of autograd.grad ends the process on any error, such as a full GPU.
        Tensor?[] accumulated = Array.ConvertAll(inputs, static input => input.grad);
        try
        {
            foreach (Tensor input in inputs) input.grad = null;
            autograd.backward(output, ofOutput, inputs: inputs);
            return Array.ConvertAll(inputs, static input => input.grad);
        }
        finally
        {
            foreach ((Tensor input, Tensor? gradient) in inputs.Zip(accumulated)) input.grad = gradient;
        }
    }

    /// <summary>The time during which labels are offered.</summary>
    internal readonly struct Offer(Tensor? before) : IDisposable
    {
        public void Dispose() => offered = before;
    }

    private sealed record Known(Tensor Loss, List<Tensor> Gradients);

    // Its arguments are the tensors that the loss depends on, and then the loss with their gradients.
    private sealed class Function : autograd.SingleTensorFunction<Function>
    {
        public override string Name => nameof(ChunkedCrossEntropy);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var known = (Known)vars[^1];
            ctx.save_for_backward(known.Gradients);
            return known.Loss.clone();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            // In place, since a gradient may be as large as the embedding, and a trainer runs each graph backward once.
            List<Tensor> gradients = ctx.get_saved_variables();
            // With a dimension, the scale is not rounded to the type of a half-precision gradient.
            using Tensor? onGpu = grad_output.device_type == DeviceType.CUDA ? grad_output.view(1) : null;
            foreach (Tensor gradient in gradients)
            {
                if (onGpu is null) gradient.mul_(grad_output.ToDouble());
                else gradient.mul_(onGpu);
            }

            return [.. gradients, null!];
        }
    }
}
