using Skein.Training.Strategies.Pipeline;

namespace Skein.Training.Tests.Pipeline;

public sealed class MessageOrderTests
{
    [Theory]
    [InlineData("gpipe")]
    [InlineData("1f1b")]
    [InlineData("zero-bubble")]
    [InlineData("interleaved:2")]
    [InlineData("interleaved:3")]
    [Trait("Tier", "Full")]
    public void Stages_whose_sends_block_finish_their_schedule(string name)
    {
        for (int stages = 2; stages <= 6; stages++)
        {
            for (int microBatches = 0; microBatches <= 13; microBatches++) Play(PipelineSchedule.Parse(name), stages, microBatches);
        }
    }

    // A message moves only when it is next on both stages, and its sender's next pass produces exactly that message.
    private static void Play(PipelineSchedule schedule, int stages, int microBatches)
    {
        int last = (stages * schedule.Chunks) - 1;
        var all = Enumerable.Range(0, stages).Select(stage => (
            Messages: new Queue<BoundaryMessage>(MessageOrder.Of(schedule, stages, stage, microBatches).Select(static one => one.Message)),
            Passes: new Queue<PipelineOperation>(schedule.Operations(stages, stage, microBatches)))).ToArray();
        HashSet<BoundaryMessage> arrived = [];
        while (arrived.Count < 2 * last * microBatches)
        {
            BoundaryMessage next = all.SelectMany(static stage => stage.Messages.Take(1)).CountBy(static message => message)
                .First(static head => head.Value == 2).Key;
            Assert.Equal(next, RunUntilSend(next.SourceChunk % stages));
            all[next.SourceChunk % stages].Messages.Dequeue();
            Assert.True(arrived.Add(all[next.TargetChunk % stages].Messages.Dequeue()));
        }

        Assert.All(all, static stage => Assert.Empty(stage.Messages));

        BoundaryMessage RunUntilSend(int stage)
        {
            while (true)
            {
                (PipelineOperationKind kind, int own, int batch) = all[stage].Passes.Dequeue();
                int chunk = (own * stages) + stage;
                if (kind == PipelineOperationKind.Forward)
                {
                    Assert.True(chunk == 0 || arrived.Contains(new(Crossing.Activation, chunk - 1, batch)));
                    if (chunk < last) return new(Crossing.Activation, chunk, batch);
                }
                else if (kind != PipelineOperationKind.BackwardWeight)
                {
                    Assert.True(chunk == last || arrived.Contains(new(Crossing.Gradient, chunk, batch)));
                    if (chunk > 0) return new(Crossing.Gradient, chunk - 1, batch);
                }
            }
        }
    }
}
