namespace Skein.Training.Strategies.Pipeline;

/// <summary>Identifies one activation or gradient of a pipeline step. Boundary b lies between the model's chunks b and b + 1.</summary>
internal readonly record struct BoundaryMessage(Crossing Crossing, int Boundary, int MicroBatch)
{
    public int SourceChunk => Crossing == Crossing.Activation ? Boundary : Boundary + 1;

    public int TargetChunk => Crossing == Crossing.Activation ? Boundary + 1 : Boundary;
}

/// <summary>
/// Orders the messages of a pipeline step consistently for all stages, so that blocking sends cannot deadlock. It simulates the schedule in
/// rounds: each stage whose input has arrived runs one pass, and then the round's messages are exchanged.
/// </summary>
internal static class MessageOrder
{
    /// <summary>Returns the messages that one stage sends or receives, in order.</summary>
    public static List<(int Round, BoundaryMessage Message)> Of(PipelineSchedule schedule, int stages, int stage, int microBatches)
    {
        Queue<PipelineOperation>[] remaining = [.. Enumerable.Range(0, stages)
            .Select(index => new Queue<PipelineOperation>(schedule.Operations(stages, index, microBatches)))];
        HashSet<BoundaryMessage> arrived = [];
        List<(int, BoundaryMessage)> order = [];
        for (int round = 0; Array.Exists(remaining, static operations => operations.Count > 0); round++)
        {
            // Even boundaries first, so that pairs of stages exchange at the same time instead of in a chain.
            BoundaryMessage[] sent =
                [.. Enumerable.Range(0, stages).Select(RunNext).OfType<BoundaryMessage>().OrderBy(static message => message.Boundary % 2)];
            arrived.UnionWith(sent);
            order.AddRange(sent.Where(InvolvesStage).Select(message => (round, message)));
        }

        return order;

        bool InvolvesStage(BoundaryMessage message) => message.SourceChunk % stages == stage || message.TargetChunk % stages == stage;

        // Runs a stage's next operation if its input has arrived, and returns the message that the operation sends, if any.
        BoundaryMessage? RunNext(int runningStage)
        {
            if (!remaining[runningStage].TryPeek(out PipelineOperation next)) return null;
            int chunk = (next.Chunk * stages) + runningStage;
            (BoundaryMessage? input, BoundaryMessage? output) = next.Kind switch
            {
                PipelineOperationKind.Forward => (MessageAt(Crossing.Activation, chunk - 1), MessageAt(Crossing.Activation, chunk)),
                PipelineOperationKind.BackwardWeight => default,
                _ => (MessageAt(Crossing.Gradient, chunk), MessageAt(Crossing.Gradient, chunk - 1)),
            };
            if (input is { } needed && !arrived.Contains(needed)) return null;
            remaining[runningStage].Dequeue();
            return output;

            // No message precedes the first chunk or follows the last one.
            BoundaryMessage? MessageAt(Crossing crossing, int boundary) =>
                boundary >= 0 && boundary < (stages * schedule.Chunks) - 1 ? new(crossing, boundary, next.MicroBatch) : null;
        }
    }
}
