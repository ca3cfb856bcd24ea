using System.Diagnostics;
using Skein.Training.Telemetry;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Works through a schedule's list of one stage: forward and backward passes of micro-batches, and the messages between them. Of n samples,
/// the first chunk takes the features [n, …]; each chunk hands on an activation [k · n, …], and gets a gradient of that shape back; the
/// last one's output goes into the loss, with the labels [n, …]. Not thread-safe.
/// </summary>
internal sealed class StageRun(
    PipelineSchedule schedule, PipelineStage stage, BoundaryExchange exchange, StepTimes times, (int Stage, int Stages) place)
{
    private readonly Dictionary<(int Chunk, int MicroBatch), InFlight> inFlight = [];
    private readonly int lastChunk = (place.Stages * schedule.Chunks) - 1;
    private IReadOnlyList<PipelineOperation> operations = [];
    private int preparedFor = -1;

    /// <summary>The keeper of weights' gradients that are computed later; null where the schedule does not split backward passes.</summary>
    public DeferredGradients? Deferred { get; init; }

    /// <summary>
    /// The sums that micro-batches' gradients of these parameters add up in, and the pause that keeps others from taking them before that.
    /// </summary>
    public required (GradientSums Sums, Func<IReadOnlyList<Parameter>> Parameters, Func<IDisposable> Pause) Accumulation { get; init; }

    /// <summary>The keepers of errors that modules have inside backward passes.</summary>
    public required IReadOnlyList<BackwardFailure> Failures { get; init; }

    /// <summary>
    /// Runs one step. The gradients add up to those of <paramref name="scale"/> times this rank's part of the global mean loss.
    /// </summary>
    /// <param name="batch">The samples.</param>
    /// <param name="scale">Of the loss.</param>
    /// <param name="microBatches">So many, those beyond the batch's own counting nothing.</param>
    /// <returns>That loss on the last stage, 0 on the others.</returns>
    public double Run(StepBatch batch, double scale, int microBatches)
    {
        if (microBatches != preparedFor) operations = schedule.Operations(place.Stages, place.Stage, preparedFor = microBatches);
        exchange.BeginStep(schedule, microBatches, batch);
        IReadOnlyList<Parameter> trained = Accumulation.Parameters();
        Accumulation.Sums.Clear();
        double loss = 0;
        for (int i = 0; i < operations.Count; i++)
        {
            PipelineOperation operation = operations[i];
            using PassCollectives.Scope pass = batch.BeginPass(operation.MicroBatch);
            int chunk = ChunkOf(operation);
            if (i + 1 < operations.Count) PostReceiveFor(operations[i + 1], batch);
            TimeSpan waited = exchange.WaitTime;
            long start = Stopwatch.GetTimestamp();
            batch.Clock?.Enter(operation.Kind == PipelineOperationKind.Forward ? StepPhase.Forward : StepPhase.Backward);
            // The last pass leaves whole gradients, which may be sent during it, unless that could hold up a stage that waits for the pass.
            bool completesGradients = i == operations.Count - 1 && chunk == 0 && !Accumulation.Sums.HasAny;
            using (completesGradients ? null : Accumulation.Pause())
            using (NewDisposeScope())
            {
                switch (operation.Kind)
                {
                    case PipelineOperationKind.Forward:
                        loss += Forward(chunk, operation.MicroBatch, batch, scale);
                        break;
                    case PipelineOperationKind.BackwardWeight:
                        Deferred!.Compute(chunk, operation.MicroBatch);
                        Release(chunk, operation.MicroBatch);
                        break;
                    default:
                        Backward(chunk, operation.MicroBatch, batch);
                        break;
                }
            }

            if (operation.Kind != PipelineOperationKind.Forward && microBatches > 1) Accumulation.Sums.Take(trained);
            TimeSpan computed = Stopwatch.GetElapsedTime(start) - (exchange.WaitTime - waited);
            if (batch.Slowdown > 1)
            {
                Thread.Sleep(computed * (batch.Slowdown - 1));
                computed *= batch.Slowdown;
            }

            times.Add(operation.Kind, chunk, computed);
        }

        batch.Clock?.Enter(StepPhase.Other);
        Accumulation.Sums.Give();
        exchange.Flush();
        return loss + batch.ReadLosses();
    }

    private int ChunkOf(PipelineOperation operation) => (operation.Chunk * place.Stages) + place.Stage;

    // What the next operation needs may arrive while this one computes.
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
        using var offer = ChunkedCrossEntropy.Begin(batch.OffersLabels ? labels : null);
        using Autocast? precision = batch.BeginForward();
        // A layer may change its input in place, which a leaf of the graph does not allow.
        Tensor output = stage.Forward(chunk, input.requires_grad ? BackwardNotice.At(input, static () => { }) : input);
        double loss = 0;
        if (chunk == lastChunk)
        {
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

    /// <summary>
    /// The tensors that a forward pass leaves for its backward pass; <paramref name="Received"/> has the memory of the input.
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
