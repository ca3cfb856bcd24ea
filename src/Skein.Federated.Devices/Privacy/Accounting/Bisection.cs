namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>Finds how many steps or rounds a budget allows.</summary>
internal static class Bisection
{
    /// <summary>Returns the largest count from 1 to <paramref name="max"/> that fits, or 0. Every smaller count must fit too.</summary>
    public static int FindLargest(int max, Func<int, bool> fits)
    {
        int low = 0;
        int high = max;
        while (low < high)
        {
            int middle = high - ((high - low) / 2);
            if (fits(middle)) low = middle;
            else high = middle - 1;
        }

        return low;
    }
}
