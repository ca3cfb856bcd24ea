namespace Skein.Training;

/// <summary>Identifies a tensor that crosses a boundary between two chunks in a step.</summary>
internal readonly record struct BoundaryMessage(Crossing Crossing, int Boundary, int MicroBatch)
{
    public int SourceChunk => Crossing == Crossing.Activation ? Boundary : Boundary + 1;

    public int TargetChunk => Crossing == Crossing.Activation ? Boundary + 1 : Boundary;
}

/// <summary>
/// Puts the messages of a step into one order for all stages, so that sends that block cannot deadlock. The schedule is played in rounds:
/// each stage whose input has arrived runs one pass, and then the round's messages are exchanged.
/// </summary>
internal static class MessageOrder
{
    /// <summary>Returns the messages that one stage sends or receives, in order.</summary>
    public static List<(int Round, BoundaryMessage Message)> Of(PipelineSchedule schedule, int stages, int stage, int microBatches)
    {
        Queue<PipelineOperation>[] remaining =
            [.. Enumerable.Range(0, stages).Select(index => new Queue<PipelineOperation>(schedule.Operations(stages, index, microBatches)))];
        HashSet<BoundaryMessage> arrived = [];
        List<(int, BoundaryMessage)> order = [];
        for (int round = 0; Array.Exists(remaining, static operations => operations.Count > 0); round++)
        {
            // Even boundaries first, so that pairs of stages exchange at the same time instead of in a chain.
            BoundaryMessage[] sent =
                [.. Enumerable.Range(0, stages).Select(RunNext).OfType<BoundaryMessage>().OrderBy(static message => message.Boundary % 2)];
            arrived.UnionWith(sent);
            order.AddRange(
                sent.Where(message => message.SourceChunk % stages == stage || message.TargetChunk % stages == stage).Select(message => (round, message)));
        }

        return order;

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

            BoundaryMessage? MessageAt(Crossing crossing, int boundary) =>
                boundary >= 0 && boundary < (stages * schedule.Chunks) - 1 ? new(crossing, boundary, next.MicroBatch) : null;
        }
    }
}
