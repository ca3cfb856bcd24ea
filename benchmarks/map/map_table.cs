// Computes features of orders, and prints the seconds of the call. map_table.py builds it as a program with .NET's default settings.
using System.Diagnostics;
using Skein.Jobs;
using Skein.Training.LibTorch;

// A project that references the packages does this before Main.
_ = NativeLibTorch.Status;

long start = Stopwatch.GetTimestamp();
await new JobRunner().MapAsync<Order, Features>(args[0], args[1], Compute, new() { Workers = 2 });
Console.WriteLine(FormattableString.Invariant($"{Stopwatch.GetElapsedTime(start).TotalSeconds}"));

static IEnumerable<Features> Compute(Order order)
{
    if (order.Quantity == 0) return [];
    double total = order.Price * order.Quantity * (1 - (order.Discount ?? 0));
    bool isWeekend = order.Placed.DayOfWeek is DayOfWeek.Saturday or DayOfWeek.Sunday;
    return [new(order.Id, order.Shop, total, Math.Log(order.Price), order.Placed.Hour, isWeekend)];
}

internal sealed record Order(long Id, string Shop, DateTime Placed, double Price, int Quantity, double? Discount);

internal sealed record Features(long Id, string Shop, double Total, double LogPrice, int Hour, bool Weekend);
