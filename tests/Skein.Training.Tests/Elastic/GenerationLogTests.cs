using Skein.Collectives;
using Skein.Training.Elastic;

namespace Skein.Training.Tests.Elastic;

public sealed class GenerationLogTests
{
    [Fact]
    public async Task Who_has_only_met_the_others_when_the_next_meeting_comes_has_joined_since()
    {
        ElasticReport[] reports = await RankThreads.Run(2, async world =>
        {
            var log = new GenerationLog(onBegin: null);
            ProcessGroup alone = (await world.SplitAsync(world.Rank, 0))!;
            if (world.Rank == 0)
            {
                log.Synchronize(alone, failure: null);
                log.Begin(new TrainingPosition());
            }

            log.Synchronize(world, failure: null);
            log.Synchronize(world, "a rank was lost");
            log.Begin(new TrainingPosition());
            return log.Report;
        });
        Assert.All(reports, static report =>
        {
            Assert.Equal([1, 2], report.Generations.Select(static generation => generation.WorldSize));
            Assert.Equal((0, 1), (report.MembersLost, report.MembersJoined));
        });
    }
}
