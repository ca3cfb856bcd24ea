using System.ComponentModel;
using TorchSharp;
using static Skein.Training.Tests.ProgramParts;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Ports that are wrong only on several ranks. The description is the part of the refusal that identifies the mistake.</summary>
internal static class WrongRankPrograms
{
    [Description("total = loop.Sum(total);")]
    public static void Mean_times_the_length_of_this_ranks_list()
    {
        var (model, optimizer, loop) = SetUp();
        double total = 0;
        foreach (int[] rows in loop.Batches(Enumerable.Range(0, 32).Chunk(8)))
        {
            total += loop.Step(model.call(tensor(rows)).mean()) * rows.Length;
        }

        if (loop.IsMain) File.WriteAllText("loss.txt", $"{total}");
    }

    [Description("without a second loop.Sum")]
    public static void Sum_of_a_summed_loss()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor loss = model.call(batch[0]).sum();
            loss = loop.Sum(loss);
            loss.backward();
            optimizer.step();
            Console.WriteLine(loop.Sum(loss.ToDouble()));
        }
    }

    [Description("gets a value from loop.Gather")]
    public static void Sum_of_a_count_of_gathered_pairs()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            float[] labels = [.. loop.Gather(batch[1]).data<float>()];
            List<int> pairs = [];
            for (int i = 1; i < labels.Length; i++)
            {
                if (labels[i] == labels[0]) pairs.Add(i);
            }

            Console.WriteLine(loop.Sum(pairs.Count));
        }
    }

    [Description("its own new Random(epoch)")]
    public static void Random_that_shuffles_and_samples_on_the_main_rank()
    {
        var (model, _, loop) = SetUp();
        var generator = new Random(1);
        foreach (int epoch in loop.Epochs(10))
        {
            int[] order = [.. Enumerable.Range(0, 32)];
            generator.Shuffle(order);
            foreach (int[] rows in loop.Batches(order.Chunk(8))) loop.Step(model.call(tensor(rows)).mean());
            if (loop.IsMain) Console.WriteLine(generator.Next());
        }
    }

    [Description("call it before that condition")]
    public static void Mean_on_the_main_rank()
    {
        var (model, _, loop) = SetUp();
        foreach ((int index, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            Tensor loss = Loss(model, batch);
            loop.Step(loss);
            if (index % 32 == 0 && loop.IsMain) Console.WriteLine(loop.Mean(loss.ToDouble()));
        }
    }

    [Description("first pass a mean to loop.Mean")]
    public static void Log_of_each_steps_loss()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor loss = Loss(model, batch);
            optimizer.zero_grad();
            loss.backward();
            optimizer.step();
            if (loop.IsMain) File.AppendAllText("loss.csv", $"{loss.ToDouble()}\n");
        }
    }

    [Description("loop.Gather(rows)")]
    public static void Rows_of_the_last_batch_in_a_file()
    {
        var (model, _, loop) = SetUp();
        Tensor output = null!;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor input = batch[0];
            if (input.dim() > 2) input = input.flatten(1);
            output = model.call(input);
            loop.Step(output.mean());
        }

        if (loop.IsMain) File.WriteAllLines("rows.txt", output.unbind(0).Select(static row => string.Join(' ', row.data<float>())));
    }

    [Description("loop.Gather(rows)")]
    public static void Saved_tensor_of_the_size_of_a_drawn_batch()
    {
        var (model, _, loop) = SetUp();
        foreach (int step in loop.Steps(10))
        {
            Tensor real = loop.Batch(() => randn(8, 1));
            Tensor generated = model.call(randn(real.shape[0], 4));
            loop.Step((generated - real).mean());
            if (loop.IsMain) generated.save($"{step}.dat");
        }
    }

    [Description("first pass a mean to loop.Mean")]
    public static void Accuracy_of_each_batch_in_TensorBoard()
    {
        var (model, _, loop) = SetUp();
        var writer = utils.tensorboard.SummaryWriter("runs");
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            if (loop.IsMain) writer.add_scalar("accuracy", model.call(batch[0]).eq(batch[1]).mean().ToSingle(), 0);
        }
    }

    [Description("last = loop.Mean(loss.ToDouble());")]
    public static void Mean_of_the_last_batch_beside_that_of_the_pass()
    {
        var (model, _, loop) = SetUp();
        double total = 0, last = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor loss = model.call(batch[0]).mean();
            loop.Step(loss);
            last = loss.ToDouble();
            total += last;
        }

        string line = $"{loop.Mean(total)} {loop.Mean(last)}";
        if (loop.IsMain) File.WriteAllText("loss.txt", line);
    }

    [Description("total += loop.Mean(value);")]
    public static void Training_loss_that_chooses_the_best_model()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        loop.ExtraState.Register(() => best);
        foreach (int epoch in loop.Epochs(10))
        {
            double loss = Train(loop, model, optimizer) / Loader.Count;
            if (loss >= best) continue;
            best = loss;
            loop.Save("best.bin");
        }
    }

    [Description("correct = (int)loop.Sum(correct);")]
    public static void Training_accuracy_that_stops_early()
    {
        var (model, _, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            int correct = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                loop.Step(Loss(model, batch));
                correct += model.call(batch[0]).round().eq(batch[1]).sum().ToInt32();
            }

            if (correct > 30) break;
        }
    }

    [Description("loop.Mean(loss.ToDouble())")]
    public static void Loss_of_one_batch_that_stops_early()
    {
        var (model, _, loop) = SetUp();
        foreach (int step in loop.Steps(100))
        {
            Tensor loss = model.call(loop.Batch(() => randn(8, 4))).square().mean();
            loop.Step(loss);
            if (loss.item<float>() < 1e-3) break;
        }
    }

    [Description("loop.Sum(correct)")]
    public static void Budget_of_tokens_that_one_rank_counts()
    {
        var (model, _, loop) = SetUp();
        double tokens = 0;
        foreach (int step in loop.Steps(100))
        {
            Tensor input = loop.Batch(() => randn(8, 4));
            loop.Step(model.call(input).square().mean());
            tokens += input.gt(0).sum().ToDouble();
            if (tokens > 1e6) break;
        }
    }

    [Description("loop.Mean(loss.ToDouble())")]
    public static void Large_loss_of_one_batch_that_stops_early()
    {
        var (model, _, loop) = SetUp();
        foreach (int step in loop.Steps(100))
        {
            Tensor loss = model.call(loop.Batch(() => randn(8, 4))).square().mean();
            loop.Step(loss);
            if (loss.item<float>() < 5000) break;
        }
    }

    [Description("count = (long)loop.Sum(count);")]
    public static void Combined_sum_over_a_local_count()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10)) Train(loop, model, optimizer);
        double sum = 0;
        long count = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            sum += Loss(model, batch).ToDouble() * batch[0].shape[0];
            count += batch[0].shape[0];
        }

        Console.WriteLine($"test loss {loop.Sum(sum) / count}");
    }

    [Description("write total = loop.Sum(total);")]
    public static void Sum_over_samples_that_stops_early()
    {
        var (model, _, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            double total = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) total += loop.Step(Loss(model, batch)) * batch[0].size(0);
            if (total / 32 < 0.1) break;
        }
    }

    [Description("but a file")]
    public static void Training_loss_that_ends_in_a_file()
    {
        var (model, optimizer, loop) = SetUp();
        using TextWriter log = loop.IsMain ? new StreamWriter("losses.csv", append: true) : TextWriter.Null;
        foreach (int epoch in loop.Epochs(10)) log.WriteLine($"{epoch},{Train(loop, model, optimizer)}");
    }

    [Description("loop.Save(path, model)")]
    public static void Model_that_every_rank_saves()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10)) Train(loop, model, optimizer);
        model.save("model.bin");
    }

    [Description("File.AppendAllText")]
    public static void Log_that_every_rank_appends_to()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (loop.IsMain) Console.WriteLine(epoch);
            Record(Validate(loop, model));
        }

        static void Record(double loss) => File.AppendAllText("log.txt", $"{loss}\n");
    }
}
