using Skein.Federated.Server.Grains;

namespace Skein.Federated.Tests.Devices;

/// <summary>A round of 100 s that has the update of client 0, which is enough, and waits for that of client 1.</summary>
public sealed class RoundDeadlineTests
{
    private const int Part = RoundDeadline.PartBytes;
    private static readonly Transfer Down = new(1, "model", IsUpload: false), Up = Down with { IsUpload = true };

    private readonly RoundDeadline deadline;
    private int seconds;

    public RoundDeadlineTests()
    {
        deadline = new RoundDeadline(TimeSpan.FromSeconds(100), () => TimeSpan.FromSeconds(seconds));
        deadline.Begin([]);
    }

    [Fact]
    public void New_parts_in_either_direction_extend_it_and_nothing_else_does()
    {
        Assert.False(IsOverAt(90));
        deadline.Advance(Down, 5 * Part);
        Assert.False(IsOverAt(180));
        deadline.Advance(Up, 2 * Part);
        Assert.False(IsOverAt(270));
        foreach (int bytes in (int[])[2 * Part, (2 * Part) + 1, Part, 2 * Part]) deadline.Advance(Up, bytes);
        deadline.Advance(Down, 5 * Part);
        Assert.True(IsOverAt(280));
    }

    [Fact]
    public void A_client_is_not_missed_while_its_update_comes()
    {
        var visit = Guid.NewGuid();
        deadline.Attend(1, visit);
        deadline.Miss(1, visit);
        Assert.False(IsOverAt(25));
        deadline.Advance(Up, Part);
        Assert.False(IsOverAt(50));
        Assert.True(IsOverAt(56));
    }

    private bool IsOverAt(int time)
    {
        seconds = time;
        return deadline.IsOver([0, 1], static client => client == 0, minimum: 1);
    }
}
