namespace Skein.Cli.Tests.Compatibility;

/// <summary>Compares the rows of today's fit with those of a release.</summary>
internal static class ReleasedRowAssertions
{
    /// <summary>Asserts that no held-out row is trained on, and that both sides have the same rows as they had.</summary>
    public static void AssertSame(this ReleasedRows released, ObservedRows observed)
    {
        int leaks = released.CountLeaks(observed);
        Assert.True(leaks == 0, $"{leaks} rows that the release held out are now trained on");

        // A leaked row with other features has another identity, so only this finds it.
        var now = ReleasedRows.Of(observed);
        Assert.Equal(released.TrainingRows, now.TrainingRows);
        Assert.True(released.TrainingDigest == now.TrainingDigest, "the training rows or their features have changed");
        Assert.True(released.HeldOut.SequenceEqual(now.HeldOut), "the held-out rows or their features have changed");
    }
}
