using Skein.Training;

namespace Skein.Workloads.Ratings;

/// <summary>
/// A recommender that uses biased matrix factorization (Koren, Bell and Volinsky 2009, "Matrix factorization techniques for recommender
/// systems"). The predicted rating is the dot product of the user and item embeddings, plus the mean rating, a user bias, an item bias and
/// a context bias (one per combination of a lecture's department, age and service flag). Maps the features described by a
/// <see cref="RatingShape"/> to ratings [n].
/// </summary>
internal sealed class MatrixFactorization : nn.Module<Tensor, Tensor>
{
    private const float InitialDeviation = 0.05f;

    // A bias that is scaled by s feels a weight decay of w as one of w/s². Items differ more than users, and have more ratings.
    private const float ItemBiasScale = 1.5f;

    private readonly Tensor mean;
    private readonly Tensor itemBiasScale = tensor(ItemBiasScale);
    private readonly nn.Module<Tensor, Tensor> users;
    private readonly nn.Module<Tensor, Tensor> items;
    private readonly nn.Module<Tensor, Tensor> userBiases;
    private readonly nn.Module<Tensor, Tensor> itemBiases;
    private readonly nn.Module<Tensor, Tensor> contextBiases;
    private readonly int services;

    /// <summary>
    /// Creates the model, calling the <paramref name="embedding"/> factory for each of its embedding tables: users, items, user-biases,
    /// item-biases and context-biases.
    /// </summary>
    /// <param name="shape">The number of values of each feature.</param>
    /// <param name="dimension">The length of an embedding, 1 or more.</param>
    /// <param name="mean">The mean rating; not learned.</param>
    /// <param name="embedding">Makes the tables.</param>
    public MatrixFactorization(RatingShape shape, int dimension, double mean, Func<EmbeddingSpec, nn.Module<Tensor, Tensor>> embedding)
        : base(nameof(MatrixFactorization))
    {
        this.mean = tensor((float)mean);
        users = embedding(new("users", shape.Users, dimension, InitialDeviation));
        items = embedding(new("items", shape.Items, dimension, InitialDeviation));
        userBiases = embedding(new("user-biases", shape.Users, 1, 0));
        itemBiases = embedding(new("item-biases", shape.Items, 1, 0));
        // By a column of the input, so that parameter servers know the rows of a batch before the model has it.
        contextBiases = embedding(new("context-biases", shape.Departments, shape.LectureAges * shape.Services, 0));
        services = shape.Services;
        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        Tensor user = input.select(1, RatingShape.User), item = input.select(1, RatingShape.Item);      // [n]
        Tensor lecture = (input.select(1, RatingShape.LectureAge) * services) + input.select(1, RatingShape.Service);
        Tensor context = contextBiases.call(input.select(1, RatingShape.Department)).gather(1, lecture.unsqueeze(1));   // [n, 1]
        Tensor biases = userBiases.call(user) + (itemBiases.call(item) * itemBiasScale) + context;
        return (users.call(user) * items.call(item)).sum(1) + biases.squeeze(1) + mean;
    }
}
