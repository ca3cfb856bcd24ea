using Skein.Data.Detection;

namespace Skein.Data.Tests.Detection;

public sealed class BoxThresholdTests
{
    private static readonly Box Car = new("car", 0, 0, 0.5f, 0.5f);
    private static readonly AnnotatedImage Busy = new(new("frame.png", ""), Header: default, [Car]);

    [Fact]
    public void Boxes_in_empty_frames_raise_the_threshold()
    {
        Box[] hit = [Car with { Score = 0.855f }], mistake = [Car with { Score = 0.645f }];

        // The middles of 0.05 to 0.85, and of 0.65 to 0.85.
        Assert.Equal(0.45f, BoxThreshold.Choose([Busy], [hit]));
        Assert.Equal(0.75f, BoxThreshold.Choose([Busy, Busy with { Boxes = [] }], [hit, mistake]));
    }

    [Fact]
    public void A_rare_class_with_low_scores_is_kept() =>
        Assert.Equal(0.15f, BoxThreshold.Choose([new(100, [(0.9f, 100, 0), (0.5f, 0, 20)]), new(2, [(0.255f, 2, 0)]), new(0, [])]));

    [Fact]
    public void A_model_that_finds_nothing_keeps_the_lowest_threshold() => Assert.Equal(0.05f, BoxThreshold.Choose([Busy], [[]]));
}
