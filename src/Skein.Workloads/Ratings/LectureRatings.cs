namespace Skein.Workloads.Ratings;

/// <summary>
/// 73,421 ratings of 1,128 lecturers by 2,972 students, from <see cref="LectureRatingsFile"/>. A fixed tenth is for
/// testing (7,342): the first of the rows when <see cref="DistributedSampler"/> shuffles them with seed 0. The others are for
/// training (66,079), both in the order of the file. Every column becomes indices from 0 in the order of its values.
/// </summary>
internal static class LectureRatings
{
    internal static readonly RatingShape Shape = new(Users: 2_972, Items: 1_128);

    private const int Count = 73_421;
    private const int TestCount = Count / 10;

    // The mean of the training ratings.
    private const double Mean = 3.2;

    // Where the columns of the features are in the file: s, d, studage, lectage, service, dept, y.
    private static readonly long[] FileColumns = [0, 1, 5, 2, 3, 4];
    private const int FileRating = 6;

    internal static Workload Workload { get; } = new()
    {
        Name = "lecture-ratings",
        Description = "73,421 ratings of lecturers by students",
        Models =
        [
            new("mf", embedding => new MatrixFactorization(Shape, dimension: 8, Mean, embedding)),
            new(
                "two-tower",
                embedding => new TwoTower(Shape, dimension: 8, Mean, embedding),
                new Hyperparameters(Epochs: 20, BatchSize: 960, Optimizer: "sgd", LearningRate: 1, WeightDecay: 4e-4)),
        ],
        LoadDataAsync = LoadAsync,
        External = LectureRatingsFile.Data,
        // A batch has few ratings of any one user, so that a row's gradient is small and the learning rate large.
        Defaults = new Hyperparameters(Epochs: 60, BatchSize: 3840, Optimizer: "sgd", LearningRate: 3, WeightDecay: 5e-4),
        Loss = static (ratings, labels) => nn.functional.mse_loss(ratings, labels),
        Evaluate = static (model, data) => RatingMetrics.Measure(model, data, Shape),
        CompareWithBaseline = RatingMetrics.Compare,
        NaturalClients = static data => ClientColumn.Divide(data, RatingShape.Department, Shape.Departments),
        DescribeModel = static model => RatingShape.Describe("lecture-ratings", model),
    };

    private static async Task<WorkloadData> LoadAsync(CancellationToken cancellationToken)
    {
        using Stream file = await LectureRatingsFile.OpenAsync(cancellationToken).ConfigureAwait(false);
        return Split(EmbeddedTable.Read(file, LectureRatingsFile.Name, hasHeader: true));
    }

    private static WorkloadData Split(float[] cells)
    {
        using var scope = NewDisposeScope();
        Tensor all = tensor(cells, Count, RatingShape.Columns + 1), features = all.index_select(1, tensor(FileColumns)).to(int64);
        for (int column = 0; column < RatingShape.Columns; column++)
        {
            (_, Tensor? indices, _) = features.select(1, column).unique(sorted: true, return_inverse: true);
            features.select(1, column).copy_(indices!);
        }

        var order = new DistributedSampler(Count, batchSize: Count, rank: 0, worldSize: 1);
        Tensor isTest = zeros(Count, @bool);
        isTest[tensor(order.Order[..TestCount].ToArray())] = true;
        return new WorkloadData(Rows(isTest.logical_not()), Rows(isTest));

        InMemoryDataset Rows(Tensor mask) => new(features[mask], all.select(1, FileRating)[mask]);
    }
}
