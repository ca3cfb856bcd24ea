using Skein.Data.Detection;

namespace Skein.Data.Tests.Detection;

public sealed class AveragePrecisionTests
{
    // The expected values are stats[1] and stats[0] of pycocotools' COCOeval with iouType "bbox", for the same scenes drawn in Python by
    // the same generator. They have tied scores, empty images, crowds, a class without objects, and over 100 boxes of a class in an image.
    [Theory]
    [InlineData(1, 40, 6, 0, 0.405457647191, 0.135441591580)]
    [InlineData(2, 40, 8, 25, 0.391546557420, 0.123896239240)]
    [InlineData(3, 3, 400, 2, 0.336957918006, 0.115040513078)]
    [InlineData(4, 2, 5, 0, 0.876237623762, 0.292574257426)]
    public void It_equals_pycocotools(long state, int images, int objects, int crowdPercent, double map50, double map50To95)
    {
        // Only in dense images does the default differ from pycocotools' maxDets.
        var precision = new AveragePrecision(objects > 100 ? 100 : null);
        for (int image = 0; image < images; image++)
        {
            List<Box> truth = [], found = [];
            for (int left = Next(objects + 1); left > 0; left--)
            {
                (int label, int x, int y, int width, int height) = (Next(3), Next(3000), Next(3000), 200 + Next(800), 200 + Next(800));
                truth.Add(At(label, x, y, width, height) with { IsCrowd = Next(100) < crowdPercent });
                for (int guesses = Next(4); guesses > 0; guesses--)
                {
                    Box box = At(Next(8) == 0 ? Next(4) : label, x + Next(150), y + Next(150), width - Next(150), height - Next(150));
                    found.Add(box with { Score = Next(64) / 64f });
                }
            }

            precision.Add([.. truth], [.. found]);
        }

        Assert.Equal(map50, precision.Metrics()["map_50"], 1e-9);
        Assert.Equal(map50To95, precision.Metrics()["map_50_95"], 1e-9);

        int Next(int bound) => (int)((state = state * 48271 % int.MaxValue) % bound);

        static Box At(int label, int x, int y, int width, int height) =>
            new($"{label}", x / 4096f, y / 4096f, (x + width) / 4096f, (y + height) / 4096f);
    }

    [Fact]
    public void Only_a_weaker_box_of_the_same_class_is_suppressed()
    {
        float[] candidates =
        [
            0, 0, 0.5f, 0.5f, 1, -9,
            0, 0, 0.5f, 0.6f, 2, 0,
            0.5f, 0.5f, 1.5f, 1, -1, -9,
        ];

        Box[] boxes = BoxSelection.Select(candidates, images: 1, ["cat", "dog"], threshold: null)[0];

        Assert.Equal([("cat", 0.6f, 0.88), ("dog", 0.6f, 0.5), ("cat", 1, 0.27)], boxes.Select(Describe));
        Assert.Equal(1, boxes[2].Right);
        Assert.Single(BoxSelection.Select(candidates, images: 1, ["cat", "dog"], threshold: 0.6f)[0]);

        static (string, float, double) Describe(Box box) => (box.Label, box.Bottom, Math.Round(box.Score, 2));
    }

    [Fact]
    public void The_baseline_starts_with_the_most_common_box()
    {
        Box common = new("cat", 0.25f, 0.25f, 0.75f, 0.75f), rare = new("cat", 0, 0, 0.1f, 0.1f);
        Box[] baseline = DetectorSpec.FitBaseline([rare, common, common, common]);
        Assert.Equal([common with { Score = 0.75f }, rare with { Score = 0.25f }], baseline);
    }
}
