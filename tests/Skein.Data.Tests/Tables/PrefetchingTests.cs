using Skein.Data.Tables.Formats;

namespace Skein.Data.Tests;

public sealed class PrefetchingTests
{
    private int produced;
    private bool isDisposed;

    [Fact]
    public void An_error_follows_all_items_before_it()
    {
        List<int> seen = [];

        Assert.Throws<InvalidDataException>(() => seen.AddRange(Items(100).Prefetch()));

        Assert.Equal(Enumerable.Range(0, 100), seen);
        Assert.True(isDisposed);
    }

    [Fact]
    public void Stopping_early_waits_for_one_further_item_and_disposes_the_source()
    {
        Assert.Equal([0, 1, 2], Items(100).Prefetch().Take(3).ToArray());
        Assert.Equal((4, true), (produced, isDisposed));
    }

    private IEnumerable<int> Items(int count)
    {
        try
        {
            while (produced < count) yield return produced++;
            throw new InvalidDataException("damaged");
        }
        finally
        {
            isDisposed = true;
        }
    }
}
