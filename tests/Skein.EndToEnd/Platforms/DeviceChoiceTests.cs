using Skein.Jobs;

namespace Skein.EndToEnd.Platforms;

[Trait("Tier", "Quick")]
public sealed class DeviceChoiceTests
{
    [Theory]
    [InlineData(3, 4, false, 3)]
    [InlineData(3, 1, false, 0)]
    [InlineData(3, 1, true, 0)]
    [InlineData(2, 2, true, 0)]
    public void Worker_gets_a_gpu_that_it_sees(int localRank, int visible, bool areItsOwn, int expected) =>
        Assert.Equal(expected, DeviceChoice.IndexOf(localRank, visible, areItsOwn));

    [Fact]
    public void More_workers_than_the_gpus_of_a_machine_are_refused() => Assert.Contains(
        "at most 2 workers", Assert.Throws<InvalidOperationException>(static () => DeviceChoice.IndexOf(2, 2, areItsOwn: false)).Message);
}
