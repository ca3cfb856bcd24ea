using Skein.Jobs;

var flats = Enumerable.Range(0, 500).Select(i => new Flat(30 + (i % 90), i % 7, Rent: 300 + (10 * (i % 90)) + (20 * (i % 7))));
var runner = new JobRunner();
using var timeout = new CancellationTokenSource(TimeSpan.FromMinutes(5));
using var model = await runner.TrainAsync(flats, new() { Target = "Rent", Model = "trees", Workers = 2 }, timeout.Token);
Console.WriteLine(model.Predict<decimal>(new { Area = 75, Floor = 2 }));   // about 790

internal sealed record Flat(int Area, int? Floor, decimal Rent);
