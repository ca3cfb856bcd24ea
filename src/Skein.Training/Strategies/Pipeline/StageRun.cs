using System.Diagnostics;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// Executes one pipeline stage's part of a schedule: the forward and backward passes of the micro-batches, and the messages between them.
/// Not thread-safe.
/// </summary>
/// <remarks>
/// A chunk is a run of consecutive layers. For n samples, the first chunk takes the features [n, …]. Each chunk sends an activation
/// [k · n, …], with k rows for each sample, to the next, and receives a gradient of that shape back. The last chunk's output goes into the
/// loss, with the labels [n, …].
/// </remarks>
internal sealed class StageRun(
    PipelineSchedule schedule, PipelineStage stage, BoundaryExchange exchange, StepTimes times, (int Stage, int Stages) place)
{
    private readonly Dictionary<(int Chunk, int MicroBatch), InFlight> inFlight = [];
    private readonly int lastChunk = (place.Stages * schedule.Chunks) - 1;
    private IReadOnlyList<PipelineOperation> operations = [];
    private int scheduledMicroBatches = -1;

    /// <summary>Holds the weight gradients that are computed later; null unless the schedule splits backward passes.</summary>
    public DeferredGradients? Deferred { get; init; }

    /// <summary>
    /// What gradient accumulation needs: FP32 sums for the gradients of half-precision parameters, the trainable parameters, and the inner
    /// strategy's <c>no_sync</c>, which keeps it from averaging incomplete gradients.
    /// </summary>
    public required (GradientSums Sums, Func<IReadOnlyList<Parameter>> Parameters, Func<IDisposable> NoSync) Accumulation { get; init; }

    /// <summary>The errors that modules record inside backward passes, where they cannot throw.</summary>
    public required IReadOnlyList<BackwardFailure> Failures { get; init; }

    /// <summary>Runs one step, which accumulates the gradients of this pipeline's part of the global mean loss.</summary>
    /// <param name="batch">The step's samples.</param>
    /// <param name="scale">The factor on the loss.</param>
    /// <param name="microBatches">
    /// The number of micro-batches to run. Any beyond those of the batch are dummies with a loss of zero.
    /// </param>
    /// <returns>The loss on the last stage, and 0 on the others.</returns>
    public double Run(StepBatch batch, double scale, int microBatches)
    {
        if (microBatches != scheduledMicroBatches) operations = schedule.Operations(place.Stages, place.Stage, microBatches);
        scheduledMicroBatches = microBatches;
        exchange.BeginStep(schedule, microBatches, batch);
        IReadOnlyList<Parameter> trained = Accumulation.Parameters();
        Accumulation.Sums.Clear();
        double loss = 0;
        for (int i = 0; i < operations.Count; i++)
        {
            PipelineOperation operation = operations[i];
            using PassCollectives.Scope pass = batch.BeginPass(operation.MicroBatch);
            if (i + 1 < operations.Count) PostReceiveFor(operations[i + 1], batch);
            TimeSpan earlierWaitTime = exchange.WaitTime;
            long start = Stopwatch.GetTimestamp();
            batch.Clock?.Enter(operation.Kind == PipelineOperationKind.Forward ? StepPhase.Forward : StepPhase.Backward);

            // The last pass completes the gradients, so the inner strategy may average them during that pass. Only the first chunk allows
            // it, because any other chunk would delay the stage that waits for its gradient.
            bool completesGradients = i == operations.Count - 1 && ChunkOf(operation) == 0 && !Accumulation.Sums.HasAny;
            using (completesGradients ? null : Accumulation.NoSync()) loss += RunOperation(operation, batch, scale);
            if (operation.Kind != PipelineOperationKind.Forward && microBatches > 1) Accumulation.Sums.AccumulateFrom(trained);

            RecordTime(operation, Stopwatch.GetElapsedTime(start) - (exchange.WaitTime - earlierWaitTime), batch.Slowdown);
        }

        batch.Clock?.Enter(StepPhase.Other);
        Accumulation.Sums.CopyToGradients();
        exchange.Flush();
        return loss + batch.Losses.Read();
    }

    /// <summary>Runs one pass. Returns its loss if it is a forward pass through the last chunk, and otherwise 0.</summary>
    private double RunOperation(PipelineOperation operation, StepBatch batch, double scale)
    {
        using var scope = NewDisposeScope();
        int chunk = ChunkOf(operation);
        switch (operation.Kind)
        {
            case PipelineOperationKind.Forward:
                return Forward(chunk, operation.MicroBatch, batch, scale);
            case PipelineOperationKind.BackwardWeight:
                Deferred!.Compute(chunk, operation.MicroBatch);
                Release(chunk, operation.MicroBatch);
                return 0;
            default:
                Backward(chunk, operation.MicroBatch, batch);
                return 0;
        }
    }

    /// <summary>Returns the index of an operation's chunk within the full model.</summary>
    private int ChunkOf(PipelineOperation operation) => (operation.Chunk * place.Stages) + place.Stage;

    /// <summary>Starts to receive the next operation's input, so that the transfer overlaps with the current operation.</summary>
    private void PostReceiveFor(PipelineOperation next, StepBatch batch)
    {
        int chunk = ChunkOf(next);
        if (next.Kind == PipelineOperationKind.Forward && chunk > 0)
        {
            exchange.PostReceive(Crossing.Activation, chunk - 1, next.MicroBatch, batch.SizeOf(next.MicroBatch));
        }

        if (next.Kind is PipelineOperationKind.Backward or PipelineOperationKind.BackwardInput && chunk < lastChunk
            && inFlight.TryGetValue((chunk, next.MicroBatch), out InFlight? saved) && saved.ReceivesGradient)
        {
            exchange.PostReceive(Crossing.Gradient, chunk, next.MicroBatch, batch.SizeOf(next.MicroBatch));
        }
    }

    private double Forward(int chunk, int microBatch, StepBatch batch, double scale)
    {
        int samples = batch.SizeOf(microBatch);
        Tensor? received = null, labels = null;
        Tensor input;
        if (chunk == 0)
        {
            (input, labels) = batch.MicroBatch(microBatch);
        }
        else
        {
            received = exchange.Receive(Crossing.Activation, chunk - 1, microBatch, samples);
            input = received.detach();
            if (input.is_floating_point()) input.requires_grad_(true);
        }

        if (chunk == lastChunk) labels ??= batch.MicroBatch(microBatch).Labels;
        // With the labels, a language model's last layer can compute the loss without holding all logits.
        using var offer = ChunkedCrossEntropy.Begin(batch.OffersLabels ? labels : null);
        using Autocast? precision = batch.BeginForward();
        // A layer may change its input in place, which autograd forbids for a leaf. An identity node makes the input a non-leaf.
        Tensor output = stage.Forward(chunk, input.requires_grad ? BackwardNotice.At(input, static () => { }) : input);
        double loss = 0;
        if (chunk == lastChunk)
        {
            // The last chunk's backward pass starts from the scaled loss.
            (output, loss) = batch.Part(output, labels!, microBatch, scale);
        }
        else
        {
            exchange.Send(Crossing.Activation, chunk, microBatch, samples, output);
        }

        inFlight.Add((chunk, microBatch), new InFlight(input.DetachFromDisposeScope(), output.DetachFromDisposeScope(), received));
        return loss;
    }

    private void Backward(int chunk, int microBatch, StepBatch batch)
    {
        InFlight saved = inFlight[(chunk, microBatch)];
        int samples = batch.SizeOf(microBatch);
        Deferred?.BeginBackward(chunk, microBatch);
        if (chunk == lastChunk)
        {
            if (saved.Output.requires_grad) saved.Output.backward();
        }
        else if (saved.ReceivesGradient)
        {
            using Tensor received = exchange.Receive(Crossing.Gradient, chunk, microBatch, samples);
            if (saved.Output.requires_grad) saved.Output.backward([received.alias()]);
        }

        Deferred?.EndBackward();
        foreach (BackwardFailure failure in Failures) failure.ThrowIfAny();
        if (chunk > 0 && saved.Input.requires_grad)
        {
            exchange.Send(Crossing.Gradient, chunk - 1, microBatch, samples, saved.Input.grad ?? zeros_like(saved.Input));
        }

        if (Deferred is null) Release(chunk, microBatch);
        else saved.FreeGraph();
    }

    private void Release(int chunk, int microBatch)
    {
        inFlight.Remove((chunk, microBatch), out InFlight? saved);
        saved!.FreeGraph();
        if (saved.Received is not null) exchange.Recycle(saved.Received);
    }

    /// <summary>Records an operation's compute time. A slowdown above 1 emulates a slow rank by sleeping.</summary>
    private void RecordTime(PipelineOperation operation, TimeSpan computeTime, double slowdown)
    {
        if (slowdown > 1)
        {
            Thread.Sleep(computeTime * (slowdown - 1));
            computeTime *= slowdown;
        }

        times.Add(operation.Kind, ChunkOf(operation), computeTime);
    }

    /// <summary>
    /// The tensors that a forward pass saves for its backward pass. <paramref name="Received"/> is the receive buffer that holds the
    /// input's memory.
    /// </summary>
    private sealed record InFlight(Tensor Input, Tensor Output, Tensor? Received)
    {
        public bool ReceivesGradient { get; } = Output.is_floating_point();

        public void FreeGraph()
        {
            Output.Dispose();
            Input.Dispose();
        }
    }
}
